package integration

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/archiver"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/recoverytest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/runtime"
)

// This test simulates a crash of the archiver after each of its steps, with appends between the
// steps, and then starts a new archiver. Both after the crash and after the recovery, a read must
// return every acknowledged record exactly once.
func TestArchiverCrashAtAnyStepLosesNoRecord(t *testing.T) {
	t.Parallel()
	for _, step := range []string{
		"append between read and trim", "after the pages", "after the commit",
		"before the watermark is published", "after the watermark is published", "before the trim", "after the trim",
	} {
		t.Run(step, func(t *testing.T) {
			srv := redistest.Start(t)
			_, log := startWithStream(t, srv, runtime.StreamConfig{})
			store := openArchiveFile(t)
			live := openRedisLog(t, srv)
			_, reader := startWithStream(t, srv, runtime.StreamConfig{ReadOnly: true, Archive: store})
			got := newReceipts()
			for range 3 {
				appendLoop(testContext(t), t, log, 4, 50, got, nil)
				// The first archiver crashes at the step, and the second archiver completes the
				// cycle.
				between := func() { appendLoop(testContext(t), t, log, 4, 5, got, nil) }
				f := &crashInjector{Log: live, Archive: store, crashAt: step, between: between}
				srv.Do("DEL", redislog.LeaseKey(streamName, "archive")) // simulates the expiry of the previous archiver's lease
				runArchiverCycle(t, f, true)
				got.check(t, collect(t, reader, evtlog.Window{}), false)
				f.crashAt = ""
				srv.Do("DEL", redislog.LeaseKey(streamName, "archive"))
				runArchiverCycle(t, f, false)
				got.check(t, collect(t, reader, evtlog.Window{}), false)
			}
			if n := srv.Do("XLEN", key); n == ":0" {
				t.Error("the trim went beyond what is kept")
			}
			w, err := store.Watermark(testContext(t), streamName)
			if err != nil || w.IsZero() {
				t.Errorf("nothing was archived: %v", err)
			}
		})
	}
}

var errCrash = errors.New("crash")

// runArchiverCycle starts a new archiver that keeps 20 records in Redis, runs one cycle and stops
// it.
func runArchiverCycle(t *testing.T, f *crashInjector, mayCrash bool) {
	t.Helper()
	a := archiver.New(archiver.Config{Stream: streamName, Keep: evtlog.KeepLast(20), Batch: 1, Interval: time.Hour}, f, f, recoverytest.New(f.Log, f, nil))
	system := supervise.NewSystem(supervise.Config{Logger: slog.New(slog.DiscardHandler)})
	if err := system.Start(testContext(t), a.Spec()); err != nil {
		t.Fatal(err)
	}
	defer system.Stop(testContext(t))
	err := a.ArchiveAndTrim(testContext(t))
	if err != nil && !(mayCrash && errors.Is(err, errCrash)) {
		t.Fatal(err)
	}
	if mayCrash && f.crashAt != "append between read and trim" && err == nil {
		t.Fatalf("the crash %q did not happen", f.crashAt)
	}
}

// crashInjector wraps Redis and the archive. It forwards the archiver's calls until the step
// crashAt, and fails that step and all later ones, as if the process had crashed.
type crashInjector struct {
	*redislog.Log
	archive.Archive
	crashAt    string
	between    func()
	hasCrashed bool
}

// Count selects the archive's method, because both embedded types declare a Count.
func (f *crashInjector) Count(ctx context.Context, s evtlog.StreamName, cuts []evtid.ID) ([]archive.Count, error) {
	return f.Archive.Count(ctx, s, cuts)
}

func (f *crashInjector) at(step string) error {
	f.between()
	if f.hasCrashed || f.crashAt == step {
		f.hasCrashed = f.crashAt != ""
		return errCrash
	}
	return nil
}

func (f *crashInjector) Append(ctx context.Context, s evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	if err := f.at("after the pages"); err != nil {
		return evtid.ID{}, err
	}
	w, err := f.Archive.Append(ctx, s, prev, records)
	if crash := f.at("after the commit"); crash != nil {
		return evtid.ID{}, crash
	}
	return w, err
}

func (f *crashInjector) Watermark(ctx context.Context, s evtlog.StreamName) (evtid.ID, error) {
	f.hasCrashed = f.hasCrashed && f.crashAt != ""
	if f.hasCrashed {
		return evtid.ID{}, errCrash
	}
	return f.Archive.Watermark(ctx, s)
}

func (f *crashInjector) PublishWatermark(ctx context.Context, in redislog.State, w evtid.ID) error {
	if err := f.at("before the watermark is published"); err != nil {
		return err
	}
	err := f.Log.PublishWatermark(ctx, in, w)
	if crash := f.at("after the watermark is published"); crash != nil {
		return crash
	}
	return err
}

func (f *crashInjector) TrimThrough(ctx context.Context, through, archived evtid.ID) (redislog.TrimResult, error) {
	if err := f.at("before the trim"); err != nil {
		return redislog.TrimResult{}, err
	}
	res, err := f.Log.TrimThrough(ctx, through, archived)
	if crash := f.at("after the trim"); crash != nil {
		return redislog.TrimResult{}, crash
	}
	return res, err
}
