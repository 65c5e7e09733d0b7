package positions_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/engine/archivefirst"
	"github.com/evtlog/evtlog/internal/storage/snapshotstore"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// addForKey appends n records with one key and a payload of size bytes.
func (p *process) addForKey(key string, n, size int) (ids []evtid.ID) {
	record := []evtlog.Field{evtlog.F(evtlog.KeyField, key), evtlog.F("payload", strings.Repeat("x", size))}
	receipts, err := p.stream.AppendBatch(p.ctx, slices.Repeat([][]evtlog.Field{record}, n)...)
	must(p.t, err)
	for _, r := range receipts {
		ids = append(ids, r.ID)
	}
	return ids
}

// finishOnly starts a consumer that leaves the records in unfinished pending, and waits until it
// has handled the records in done.
func finishOnly(p *process, g *runtime.Group, cfg runtime.ConsumerConfig, unfinished, done []evtid.ID) {
	h := &handler{errs: map[evtid.ID]error{}}
	for _, id := range unfinished {
		h.errs[id] = evtlog.RetryAfter(time.Hour, errFails)
	}
	cfg.MaxWaiting = len(unfinished) + 1
	_, err := g.Consume(p.ctx, h.handle, withTimers(cfg))
	must(p.t, err)
	wait.For(p.t, "the records behind the unfinished ones", func() bool { return h.has(done) })
}

// wantOnlyPending checks that a group has n pending records, and none that it has yet to read.
func wantOnlyPending(p *process, g *runtime.Group, n int) {
	p.t.Helper()
	lag, err := g.Lag(p.ctx)
	must(p.t, err)
	if lag.Pending != int64(n) || lag.Records != int64(n) {
		p.t.Fatalf("group %s has %d records to handle, of which %d are pending; want %d, all pending", g.Name(), lag.Records, lag.Pending, n)
	}
}

func TestCleanStopKeepsThousandsOfUnfinishedRecords(t *testing.T) {
	t.Parallel()
	for kind, cfg := range map[string]runtime.ConsumerConfig{
		"retrying": plain, "delayed": {Delay: time.Millisecond}, "lagging": plain,
	} {
		t.Run(kind, func(t *testing.T) {
			w := newTestEnv(t)
			p := w.start()
			unfinished, done := p.addForKey("slow", 2100, 1), p.addForKey("fast", 30, 1)
			if kind == "lagging" { // the group reads all records through its catch-up stream
				p.stop()
				w.wipe()
				p = w.start()
			}
			finishOnly(p, p.group(), cfg, unfinished, done)
			p.stop()
			w.wipe()
			p = w.start()
			wantOnlyPending(p, p.group(), len(unfinished))
			p.expect(cfg, unfinished...)
		})
	}
}

// continueFromBackup replaces the archive with a copy, and wipes Redis.
func (w *testEnv) continueFromBackup() {
	file := openFile(w.t)
	plan, err := backup.Plan(w.ctx, backup.Store{Archive: file}, backup.Store{Archive: w.store}, name)
	must(w.t, err)
	_, _, err = plan.Run(w.ctx)
	must(w.t, err)
	w.store = file
	w.wipe()
}

func TestLongCleanStopAndBackupKeepLargePositions(t *testing.T) {
	long.Test(t)
	t.Parallel()
	for kind, c := range map[string]struct{ groups, records, size int }{
		"the lists exceed one archived record":  {groups: 4, records: 1600, size: 1},
		"the records exceed one restore script": {groups: 10, records: 4, size: 1_000_000},
	} {
		t.Run(kind, func(t *testing.T) {
			w := newTestEnv(t)
			p := w.start()
			unfinished, done := p.addForKey("slow", c.records, c.size), p.addForKey("fast", 3, 1)
			for i := range c.groups {
				finishOnly(p, p.stream.Group(strconv.Itoa(i)), runtime.ConsumerConfig{Name: strings.Repeat("m", 128)}, unfinished, done)
			}
			p.stop()
			w.continueFromBackup()
			p = w.start()
			p.archiveAndTrim()
			for i := range c.groups {
				wantOnlyPending(p, p.stream.Group(strconv.Itoa(i)), len(unfinished))
			}
		})
	}
}

func TestBackupKeepsTheGroupsOfTheDeadLetterStream(t *testing.T) {
	w := newTestEnv(t)
	p, ids := startCaughtUp(w, 2)
	replayWithFailure(p, ids, evtlog.Dead("bad"))
	finishOnly(p, p.stream.Dead().Group("alerts"), plain, nil, []evtid.ID{listDeadLetters(p)[0].ID})
	p.stop()
	w.continueFromBackup()
	p = w.start()
	wantOnlyPending(p, p.stream.Dead().Group("alerts"), 0)
}

// volatileHost is the host of a Redis that ends with the process.
type volatileHost struct {
	runtime.UnstableHost
}

func (volatileHost) LockStream(context.Context, evtlog.StreamName) (func(), error) {
	return func() {}, nil
}

func (volatileHost) Temporary() bool       { return false }
func (volatileHost) Drain(context.Context) {}
func (volatileHost) Configure(_ context.Context, cfg runtime.StreamConfig) (runtime.StreamConfig, error) {
	return cfg, nil
}

func (volatileHost) ArchiveFirst() *archivefirst.Directory {
	return archivefirst.NewDirectory(nil, nil, 0)
}

func (volatileHost) Path() string                    { return "" }
func (volatileHost) Snapshots() *snapshotstore.Store { return nil }
func (volatileHost) Ephemeral() bool                 { return true }
func (volatileHost) Close() error                    { return nil }

func TestStopFailsIfItLosesThePositions(t *testing.T) {
	w := newTestEnv(t)
	first := w.start()
	must(t, first.stream.Admin().Create(w.ctx)) // the settings are stored like positions
	first.stop()
	rt, err := runtime.Unstable{}.StartOnHost(w.ctx, runtime.Config{
		Redis: runtime.Redis{URL: w.url}, Logger: slog.New(slog.DiscardHandler),
		Archive: &faultyArchive{Archive: w.store, rejects: name.Positions()},
	}, volatileHost{})
	must(t, err)
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	stream, err := rt.Open(w.ctx, runtime.StreamConfig{Name: name, Durability: runtime.Batch(10_000)})
	must(t, err)
	p := &process{testEnv: w, rt: rt, stream: stream}
	finishOnly(p, p.group(), plain, nil, p.add(1))
	if err := rt.Stop(w.ctx); !errors.Is(err, errArchiveUnavailable) {
		t.Errorf("Stop returned %v, want the error of the archive", err)
	}
}
