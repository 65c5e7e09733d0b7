package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/evtid"
)

// keysPerPage is the size of a page in the row key-list.
const keysPerPage = 100

func keyListBenchmark() benchmark {
	return comparison{
		name: "key-list", against: "a thousand keys", unit: "µs (p50)", metric: sample.median, target: atMost(2),
		limit:   func(ctx context.Context, e *env) (sample, error) { return listKeys(ctx, e, 1000) },
		product: func(ctx context.Context, e *env) (sample, error) { return listKeys(ctx, e, e.scale(1_000_000)) },
	}.asBenchmark()
}

func listedKey(n int) string { return fmt.Sprintf("order-%07d", n) }

// listKeys measures pages that start at random keys of an archive file.
func listKeys(ctx context.Context, e *env, keys int) (sample, error) {
	path := e.path("keys.db")
	defer os.Remove(path)
	if err := writeKeys(ctx, path, keys); err != nil {
		return sample{}, err
	}
	file, err := archivefile.Open(path)
	if err != nil {
		return sample{}, err
	}
	defer file.Close()
	return e.measureCalls(e.scale(10_000), 1, func() error {
		page, err := file.Keys(ctx, historyStream, "order-", listedKey(rand.IntN(keys-keysPerPage)), keysPerPage)
		return checkCount(len(page), keysPerPage, err)
	})
}

// writeKeys creates an archive file with one record for each key.
func writeKeys(ctx context.Context, path string, keys int) error {
	file, err := archivefile.Create(path)
	if err != nil {
		return err
	}
	var last evtid.ID
	for n := 0; n < keys && err == nil; {
		records := make([]evtlog.Record, min(historyBatch, keys-n))
		for i := range records {
			n++
			records[i] = evtlog.Record{ID: historyID(n), Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, listedKey(n))}}
		}
		last, err = file.Append(ctx, historyStream, last, records)
	}
	return errors.Join(err, file.Close())
}
