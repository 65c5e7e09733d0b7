package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/s3test"
)

// coldTest reads records with keys that only a bucket has: gofakes3 in this process.
func coldTest(ctx context.Context, e *env) ([]Row, error) {
	const stream, windows = "bench/cold", 10
	s3, local, records := s3test.Start(), archivetest.NewMemory(), e.scale(replayed)
	defer s3.Close()
	cfg := history.Config{Bucket: s3.URL, Local: time.Nanosecond}
	all := recordsFrom(1, records)
	for i := range all {
		all[i].Fields = variedKeyed(i)
	}
	_, err := local.Append(ctx, stream, evtid.ID{}, all)
	// read uses a new archive each time, so that nothing is cached.
	read := func(r archive.Range, want int) error {
		store, err := history.New(local, cfg)
		if err != nil {
			return err
		}
		n := 0
		for _, err = range store.Read(ctx, stream, r) {
			n++
		}
		return exactly(n, want, err)
	}
	store, openErr := history.New(local, cfg)
	if err = errors.Join(err, openErr); err == nil {
		err = store.Tend(ctx, stream)
	}
	var requests []float64
	for i := 0; i < windows && err == nil; i++ {
		from, before := 1+rand.IntN(records-windowRecords), s3.Requests.Load()
		err = read(archive.Range{After: recordID(from), To: recordID(from + windowRecords)}, windowRecords)
		requests = append(requests, float64(s3.Requests.Load()-before))
	}
	if err != nil {
		return nil, err
	}
	window := Row{Name: "cold-window", Unit: "requests", Product: median(requests), Note: "100 records in the bucket, nothing cached"}
	scan, err := comparison{
		name: "cold-scan", against: "replay-live", target: atLeast(0.6), limit: replays(replayed), note: "1,000 keys; S3 in the process",
		product: func(_ context.Context, e *env) (sample, error) {
			return e.timed(records, func() error { return read(archive.Range{}, records) })
		},
	}.run(ctx, e)
	return []Row{window.judge(window.Product, atMost(3)), scan}, err
}
