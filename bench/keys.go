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
