package main

import (
	"context"
	"fmt"
	"strconv"

	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

const manyStreams = 10_000

// runManyStreams measures how long it takes to open many empty streams sequentially, with an
// archive file and a local bucket.
func runManyStreams(ctx context.Context, e *env) ([]Row, error) {
	e, err := e.withSyncedRedis()
	if err != nil {
		return nil, err
	}
	defer e.close()
	file, err := archivefile.Create(e.path("archive.db"))
	if err != nil {
		return nil, err
	}
	defer file.Close()
	store, err := history.New(file, history.Config{Bucket: e.path("history")})
	if err != nil {
		return nil, err
	}
	var cfg fixture.Process
	for i := range e.scale(manyStreams) {
		cfg.Streams = append(cfg.Streams, runtime.StreamConfig{Name: streamOf(strconv.Itoa(i)), Archive: store, Durability: runtime.Batch(batchRecords)})
	}
	var rt *runtime.Runtime
	opening, err := e.measure(len(cfg.Streams), func() (err error) {
		rt, _, err = e.start(ctx, cfg)
		return err
	})
	if err != nil {
		return nil, err
	}
	defer e.stop(ctx, rt)
	open := Row{Name: "many-streams", Unit: "s to open", Product: opening.elapsed.Seconds(), Note: fmt.Sprintf("%d streams", len(cfg.Streams))}
	return []Row{open.withResult(open.Product, atMost(10))}, nil
}
