package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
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

// Numbers of records of a full run.
const foldedWebhooks = manyKeys

func foldKeysTest() test {
	keyed := func(n int) []evtlog.Field { return keyedWebhook(n, keyOf(n, manyKeys)) }
	return comparison{
		name: "fold-keys", against: "the fold without keys", unit: "events/s", target: atLeast(0.5), note: "200,000 keys",
		limit: foldsLocal(foldedWebhooks, webhookRecord), product: foldsLocal(foldedWebhooks, keyed),
	}.asTest()
}

// foldsLocal folds a live stream into a volume.
func foldsLocal(n int, record func(int) []evtlog.Field) measurement {
	return func(ctx context.Context, e *env) (s sample, err error) {
		dir, err := e.directory("volume")
		if err != nil {
			return s, err
		}
		defer os.RemoveAll(dir)
		store, err := archivefile.Open(dir + "/archive.db")
		if err != nil {
			return s, err
		}
		defer func() { err = errors.Join(err, store.Close()) }()
		return e.foldsAll(ctx, e.scale(n), record, store)
	}
}

// foldsAll lets the archiver archive an existing stream.
func (e *env) foldsAll(ctx context.Context, records int, record func(int) []evtlog.Field, arch archive.Archive) (sample, error) {
	name, err := e.fillWith(ctx, records, record)
	if err != nil {
		return sample{}, err
	}
	stream := streamOf(name)
	s, err := e.timed(records, func() error {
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
	return s, archiveHolds(ctx, arch, stream, records)
}

func packedTest() test { return onFile("archive-packed", "the JSON", atMost(0.25), fillJSON) }

func plateauTest() test {
	return onFile("archive-plateau", "1.5 × what is kept + 100 MB", atMost(1), passThrough)
}

// onFile is a row that fills an archive file and compares its bytes on disk with what fill returns.
func onFile(name, against string, goal target, fill func(context.Context, *env, *filestore.Store) (limit int, note string, err error)) test {
	return test{names: []string{name}, run: func(ctx context.Context, e *env) ([]Row, error) {
		v, err := filestore.Open(e.path(name + ".db"))
		if err != nil {
			return nil, err
		}
		limit, note, err := fill(ctx, e, v)
		var stat syscall.Stat_t
		err = errors.Join(err, v.Close(), syscall.Stat(v.Path(), &stat), os.Remove(v.Path()))
		row := Row{Name: name, Against: against, Unit: "bytes", Product: float64(stat.Blocks * 512), Limit: float64(limit), Note: note}
		return []Row{row.judge(ratio(row.Product, row.Limit), goal)}, err
	}}
}

// fillJSON archives JSON events and returns their size.
func fillJSON(ctx context.Context, e *env, v *filestore.Store) (size int, note string, err error) {
	var w evtid.ID
	events := e.pick(500_000, 50_000)
	for n := 0; n < events && err == nil; n += perFold {
		records := recordsFrom(n+1, perFold)
		for i := range records {
			event := orderJSON(n + i)
			records[i].Fields = []evtlog.Field{evtlog.F("data", event)}
			size += len(event)
		}
		w, err = v.Append(ctx, streamOf("orders"), w, records)
	}
	return size, fmt.Sprintf("%d made-up order events of %d bytes", events, size/events), err
}

// passThrough archives ten times the records that it keeps, and returns the size that the file may have.
func passThrough(ctx context.Context, e *env, v *filestore.Store) (limit int, note string, err error) {
	stream, kept := streamOf("plateau"), e.pick(3_000_000, 100_000)
	for n, step := 0, kept/20; n < 10*kept && err == nil; n += step {
		err = foldUpTo(ctx, v, stream, n, n+step, perFold)
		if n >= kept {
			err = errors.Join(err, v.Drop(ctx, stream, archive.Floor{Deleted: recordID(n + step - kept)}), v.CollectGarbage(ctx, time.Now()))
		}
	}
	size := encodedSize(perFold) * (kept / perFold)
	return size*3/2 + 100e6, fmt.Sprintf("%d bytes are kept; ten times as many have passed through", size), err
}

// encodedSize returns the size of the first n records, encoded as one run of commits.
func encodedSize(n int) (size int) {
	commits, err := block.Encode(streamOf("size"), evtid.ID{}, recordsFrom(1, n))
	if err != nil {
		panic(err)
	}
	for _, c := range commits {
		size += len(c.Data)
	}
	return size
}
