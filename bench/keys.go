package main

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

const (
	guardedAppends = 64_000
	guardedCallers = 64
	// recordsOfKey is the length of a key's history among liveKeyed records.
	recordsOfKey, liveKeyed = 100, 300_000
	// keptKeys of passingKeys stay live.
	keptKeys, passingKeys = 100_000, 1_000_000
)

func keyTests() []test {
	return asTests(
		comparison{
			name: "append-idempotent", against: "JetStream with a message id and files, 64 goroutines", target: atLeast(1),
			limit: peerOn("jetstream-idempotent", guardedAppends, guardedCallers), product: idempotentAppends,
		},
		comparison{
			name: "append-iflast", against: "JetStream with the subject's expected sequence and files, 64 goroutines", target: atLeast(0.5),
			limit: peerOn("jetstream-iflast", guardedAppends, guardedCallers), product: conditionalAppends,
		},
		comparison{
			name: "key-read", against: "a scan of the live stream", target: atLeast(100),
			limit: keyReads(wholeStream, 1), product: keyReads(firstMatch, 200),
		},
	)
}

func matchKey(n int) string { return "match-" + strconv.Itoa(n) }

func ofMatch(n int) []evtlog.Field {
	return append([]evtlog.Field{evtlog.F(evtlog.KeyField, matchKey(n))}, fields...)
}

func idempotentAppends(ctx context.Context, e *env) (sample, error) {
	var n atomic.Int64
	return e.onStream(ctx, func(log *runtime.Stream) (sample, error) {
		return e.called(e.scale(guardedAppends), guardedCallers, func() error {
			_, _, err := log.AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: strconv.FormatInt(n.Add(1), 10)}, fields)
			return err
		})
	})
}

// conditionalAppends appends to a key for each caller, with IfLast.
func conditionalAppends(ctx context.Context, e *env) (sample, error) {
	type match struct {
		key  string
		last evtlog.ID
	}
	free := make(chan match, guardedCallers)
	for i := range guardedCallers {
		free <- match{key: matchKey(i)}
	}
	return e.onStream(ctx, func(log *runtime.Stream) (sample, error) {
		return e.called(e.scale(guardedAppends), guardedCallers, func() error {
			m := <-free
			id, _, err := log.Key(m.key).AppendAtomic(ctx, evtlog.Precondition{IfLast: &m.last}, fields)
			free <- match{m.key, id}
			return err
		})
	})
}

func wholeStream(s *runtime.Stream) evtlog.Reader { return s }

func firstMatch(s *runtime.Stream) evtlog.Reader { return s.Key(matchKey(0)) }

// keyReads finds the records of one key with a reader, once an IfLast has completed the index. The
// ratio depends on the length of the stream, so a quick run does not shorten it.
func keyReads(reader func(*runtime.Stream) evtlog.Reader, reads int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		name, err := e.fillWith(ctx, liveKeyed, func(n int) []evtlog.Field { return ofMatch(n % (liveKeyed / recordsOfKey)) })
		if err != nil {
			return sample{}, err
		}
		rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{{Name: streamOf(name)}}})
		if err != nil {
			return sample{}, err
		}
		defer e.stop(ctx, rt)
		read := func() error { return findMatch(ctx, reader(log)) }
		first, err := e.timed(1, read)
		if err != nil {
			return sample{}, err
		}
		guarded, err := e.timed(1, func() error {
			_, _, err := log.Key("new").AppendAtomic(ctx, evtlog.Precondition{IfLast: new(evtlog.ID)}, fields)
			return err
		})
		if err != nil {
			return sample{}, err
		}
		s, err := e.called(reads, 1, read)
		s.records *= recordsOfKey
		s.note = fmt.Sprintf("%d records among %d; the first read takes %.1f s, the first IfLast %.1f s",
			recordsOfKey, liveKeyed, first.took.Seconds(), guarded.took.Seconds())
		return s, err
	}
}

func findMatch(ctx context.Context, log evtlog.Reader) error {
	found, key := 0, matchKey(0)
	for r, err := range log.Read(ctx, evtlog.Window{}) {
		if err != nil {
			return err
		}
		if r.Key() == key {
			found++
		}
	}
	if found != recordsOfKey {
		return fmt.Errorf("the key has %d records, not %d", found, recordsOfKey)
	}
	return nil
}

// keyMemoryTest passes keys through a stream and its index, and measures Redis after the last trim.
func keyMemoryTest(ctx context.Context, e *env) ([]Row, error) {
	name, err := e.fresh(ctx)
	if err != nil {
		return nil, err
	}
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{{Name: streamOf(name), Retention: evtlog.KeepLast(keptKeys)}}})
	if err != nil {
		return nil, err
	}
	defer e.stop(ctx, rt)
	keys, batch := e.pick(passingKeys, 2*keptKeys), make([][]evtlog.Field, 1000)
	for n := 0; n < keys; n += len(batch) {
		for i := range batch {
			batch[i] = ofMatch(n + i)
		}
		if _, err := log.AppendBatch(ctx, batch...); err != nil {
			return nil, err
		}
		if _, err := log.Key(matchKey(n)).Last(ctx); err != nil {
			return nil, err
		}
	}
	if err := log.ArchiveAndTrim(ctx); err != nil {
		return nil, err
	}
	time.Sleep(3 * time.Second) // the index is pruned within a second or two of a trim
	used, err := e.info(ctx, "used_memory")
	row := Row{
		Name: "key-memory", Unit: "MB in Redis", Product: used / 1e6,
		Note: fmt.Sprintf("%d keys through KeepLast(%d); used_memory, 3 s after the last append", keys, keptKeys),
	}
	return []Row{row.judge(row.Product, atMost(40))}, err
}
