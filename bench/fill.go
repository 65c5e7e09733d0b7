package main

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

// fill appends n records to a fresh stream. Limits and peers that read find the
// same entries as the product, made by its own writer.
func (e *env) fill(ctx context.Context, n int) (string, error) {
	return e.fillWith(ctx, n, varied)
}

func (e *env) fillWith(ctx context.Context, n int, record func(int) []evtlog.Field) (string, error) {
	name, err := e.fresh(ctx)
	if err != nil {
		return "", err
	}
	return name, e.fillStream(ctx, name, n, record)
}

func (e *env) fillStream(ctx context.Context, name string, n int, record func(int) []evtlog.Field) error {
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{{Name: streamOf(name)}}})
	if err != nil {
		return err
	}
	defer e.stop(ctx, rt)
	batch := make([][]evtlog.Field, 10*perBatch)
	for left := n; left > 0; {
		size := min(left, len(batch))
		for i := range size {
			batch[i] = record(n - left + i)
		}
		if _, err := log.AppendBatch(ctx, batch[:size]...); err != nil {
			return fmt.Errorf("fill a stream: %w", err)
		}
		left -= size
	}
	return nil
}

// start starts a runtime on the server and returns it with its first stream.
func (e *env) start(ctx context.Context, cfg fixture.Process) (*runtime.Runtime, *runtime.Stream, error) {
	cfg.Redis = e.redisConfig()
	rt, err := fixture.Start(ctx, cfg)
	if err != nil {
		return nil, nil, err
	}
	return rt, rt.Stream(cfg.Streams[0].Name), nil
}

// stop ends a runtime after a measurement. It prints an error, which does not change what was
// measured.
func (e *env) stop(ctx context.Context, rt *runtime.Runtime) {
	if err := rt.Stop(context.WithoutCancel(ctx)); err != nil {
		fmt.Fprintln(e.progress, "stop:", err)
	}
}
