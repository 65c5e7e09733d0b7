package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

const archivedWebhooks = manyKeys

func archiveKeysBenchmark() benchmark {
	keyed := func(n int) []evtlog.Field { return keyedWebhook(n, keyOf(n, manyKeys)) }
	return comparison{
		name: "archive-keys", against: "the same events without keys", unit: "events/s", target: atLeast(0.5), note: "200,000 keys",
		limit: measureArchiving(archivedWebhooks, webhookRecord), product: measureArchiving(archivedWebhooks, keyed),
	}.asBenchmark()
}

// measureArchiving measures how fast the archiver copies n records from Redis to an archive file.
// The function record returns the fields of each record.
func measureArchiving(n int, record func(int) []evtlog.Field) measurement {
	return func(ctx context.Context, e *env) (s sample, err error) {
		dir, err := e.makeDir("archive")
		if err != nil {
			return s, err
		}
		defer os.RemoveAll(dir)
		store, err := archivefile.Create(dir + "/archive.db")
		if err != nil {
			return s, err
		}
		defer func() { err = errors.Join(err, store.Close()) }()
		return e.timeArchiving(ctx, e.scale(n), record, store)
	}
}

// timeArchiving fills a stream in Redis, and then measures a runtime that starts, copies the stream
// to arch and stops.
func (e *env) timeArchiving(ctx context.Context, records int, record func(int) []evtlog.Field, arch archive.Archive) (sample, error) {
	name, err := e.fillWith(ctx, records, record)
	if err != nil {
		return sample{}, err
	}
	stream := streamOf(name)
	s, err := e.measure(records, func() error {
		rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{
			{Name: streamOf(name), Durability: runtime.Batch(1), Archive: arch},
		}})
		if err != nil {
			return err
		}
		defer e.stop(ctx, rt)
		return log.ArchiveAndTrim(ctx)
	})
	if err != nil {
		return s, err
	}
	return s, checkArchiveCount(ctx, arch, stream, records)
}

func compressionBenchmark() benchmark {
	return fileSizeBenchmark("archive-packed", "the JSON", atMost(0.25), fillJSON)
}

func plateauBenchmark() benchmark {
	return fileSizeBenchmark("archive-plateau", "1.5 × what is kept + 100 MB", atMost(1), fillAndExpire)
}

// fileSizeBenchmark returns a benchmark that calls fill on an empty archive file, and compares the
// file's disk usage with the limit in bytes that fill returns.
func fileSizeBenchmark(name, against string, goal target, fill func(context.Context, *env, *filestore.Store) (limit int, note string, err error)) benchmark {
	return benchmark{names: []string{name}, run: func(ctx context.Context, e *env) ([]Row, error) {
		store, err := filestore.Open(e.path(name + ".db"))
		if err != nil {
			return nil, err
		}
		limit, note, err := fill(ctx, e, store)
		closeErr := store.Close()
		used, usageErr := diskUsage(store.Path())
		err = errors.Join(err, closeErr, usageErr, os.Remove(store.Path()))
		row := Row{Name: name, Against: against, Unit: "bytes", Product: float64(used), Limit: float64(limit), Note: note}
		return []Row{row.withResult(ratio(row.Product, row.Limit), goal)}, err
	}}
}

// fillJSON archives generated JSON events and returns their uncompressed size in bytes.
func fillJSON(ctx context.Context, e *env, store *filestore.Store) (size int, note string, err error) {
	var watermark evtid.ID
	events := e.pick(500_000, 50_000)
	for n := 0; n < events; n += archiveBatchSize {
		records := recordsFrom(n+1, archiveBatchSize)
		for i := range records {
			event := orderJSON(n + i)
			records[i].Fields = []evtlog.Field{evtlog.F("data", event)}
			size += len(event)
		}
		watermark, err = store.Append(ctx, streamOf("orders"), watermark, records)
		if err != nil {
			return 0, "", err
		}
	}
	return size, fmt.Sprintf("%d made-up order events of %d bytes", events, size/events), nil
}

// fillAndExpire simulates a stream whose records expire, to show that the file stops growing. It
// archives ten times as many records as it keeps, and returns the acceptable file size in bytes.
func fillAndExpire(ctx context.Context, e *env, store *filestore.Store) (limit int, note string, err error) {
	stream, kept := streamOf("plateau"), e.pick(3_000_000, 100_000)
	for n, step := 0, kept/20; n < 10*kept; n += step {
		if err := extendArchive(ctx, store, stream, n, n+step, archiveBatchSize); err != nil {
			return 0, "", err
		}
		if n < kept {
			continue
		}
		if err := store.Drop(ctx, stream, archive.Floor{Deleted: recordID(n + step - kept)}); err != nil {
			return 0, "", err
		}
		if err := store.CollectGarbage(ctx, time.Now()); err != nil {
			return 0, "", err
		}
	}
	size := encodedSize(archiveBatchSize) * (kept / archiveBatchSize)
	return size*3/2 + 100e6, fmt.Sprintf("%d bytes are kept; ten times as many have passed through", size), nil
}

// encodedSize returns the size in bytes of the archive blocks that hold the first n records.
func encodedSize(n int) (size int) {
	blocks, err := block.Encode(streamOf("size"), evtid.ID{}, recordsFrom(1, n))
	if err != nil {
		panic(err)
	}
	for _, c := range blocks {
		size += len(c.Data)
	}
	return size
}
