package main

import (
	"context"
	"crypto/rand"

	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// runEntityOnce compares DoOnce with Do on one busy key, whose appends wait for three archive nodes.
func runEntityOnce(ctx context.Context, e *env) ([]Row, error) {
	p, err := e.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	defer p.close()
	row, err := comparison{
		name: "entity-once", against: "Do", unit: "commands/s", target: atLeast(0.7),
		limit: p.measureHotKey(func(boards *entity.Entities[board, any]) error {
			_, err := boards.Do(ctx, hotKey, move)
			return err
		}),
		product: p.measureHotKey(func(boards *entity.Entities[board, any]) error {
			_, err := boards.DoOnce(ctx, hotKey, rand.Text(), move)
			return err
		}),
	}.run(ctx, e)
	return []Row{row}, err
}

// measureHotKey measures concurrent calls of command, and verifies that each has archived one record.
func (p *cluster) measureHotKey(command func(*entity.Entities[board, any]) error) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		name, err := e.resetRedis(ctx)
		if err != nil {
			return sample{}, err
		}
		rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{{Name: streamOf(name), Archive: p.client, Durability: runtime.Commit}}})
		if err != nil {
			return sample{}, err
		}
		defer e.stop(ctx, rt)
		boards, err := entity.Start(ctx, log, entity.Config[board, any]{Apply: (*board).apply, Types: moveTypes})
		if err != nil {
			return sample{}, err
		}
		if err := command(boards); err != nil { // loads the entity
			return sample{}, err
		}
		s, err := e.measureCalls(e.scale(16_000), entityCallers, func() error { return command(boards) })
		if err != nil {
			return s, err
		}
		return s, checkArchiveCount(ctx, p.client, log.Name(), 1+s.records)
	}
}
