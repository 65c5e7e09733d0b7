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
	preconditionAppends = 64_000
	preconditionCallers = 64
	// runKeyMemory appends totalKeys keys, of which the newest keptKeys stay in Redis.
	keptKeys, totalKeys = 100_000, 1_000_000
)

func keyBenchmarks() []benchmark {
	return asBenchmarks(
		comparison{
			name: "append-idempotent", against: "JetStream with a message id and files, 64 goroutines", target: atLeast(1),
			limit: measurePeer("jetstream-idempotent", preconditionAppends, preconditionCallers), product: measureIdempotentAppends,
		},
		comparison{
			name: "append-iflast", against: "JetStream with the subject's expected sequence and files, 64 goroutines", target: atLeast(0.5),
			limit: measurePeer("jetstream-iflast", preconditionAppends, preconditionCallers), product: measureConditionalAppends,
		},
	)
}

func matchKey(n int) string { return "match-" + strconv.Itoa(n) }

func matchRecord(n int) []evtlog.Field {
	return append([]evtlog.Field{evtlog.F(evtlog.KeyField, matchKey(n))}, smallRecord...)
}

func measureIdempotentAppends(ctx context.Context, e *env) (sample, error) {
	var n atomic.Int64
	return e.withStream(ctx, func(log *runtime.Stream) (sample, error) {
		return e.measureCalls(e.scale(preconditionAppends), preconditionCallers, func() error {
			_, _, err := log.AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: strconv.FormatInt(n.Add(1), 10)}, smallRecord)
			return err
		})
	})
}

// measureConditionalAppends measures appends with an IfLast precondition. No two callers use the
// same key concurrently, so the precondition always holds.
func measureConditionalAppends(ctx context.Context, e *env) (sample, error) {
	type match struct {
		key  string
		last evtlog.ID
	}
	free := make(chan match, preconditionCallers)
	for i := range preconditionCallers {
		free <- match{key: matchKey(i)}
	}
	return e.withStream(ctx, func(log *runtime.Stream) (sample, error) {
		return e.measureCalls(e.scale(preconditionAppends), preconditionCallers, func() error {
			m := <-free
			id, _, err := log.Key(m.key).AppendAtomic(ctx, evtlog.Precondition{IfLast: &m.last}, smallRecord)
			free <- match{m.key, id}
			return err
		})
	})
}

// runKeyMemory appends and indexes many more keys than the stream retains, and measures the memory
// of Redis after the last trim. The result shows whether trimmed keys are removed from the key
// index.
func runKeyMemory(ctx context.Context, e *env) ([]Row, error) {
	name, err := e.resetRedis(ctx)
	if err != nil {
		return nil, err
	}
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{{Name: streamOf(name), Retention: evtlog.KeepLast(keptKeys)}}})
	if err != nil {
		return nil, err
	}
	defer e.stop(ctx, rt)
	keys, batch := e.pick(totalKeys, 2*keptKeys), make([][]evtlog.Field, 1000)
	for n := 0; n < keys; n += len(batch) {
		for i := range batch {
			batch[i] = matchRecord(n + i)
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
	used, err := e.redisInfo(ctx, "used_memory")
	row := Row{
		Name: "key-memory", Unit: "MB in Redis", Product: used / 1e6,
		Note: fmt.Sprintf("%d keys through KeepLast(%d); used_memory, 3 s after the last append", keys, keptKeys),
	}
	return []Row{row.withResult(row.Product, atMost(40))}, err
}
