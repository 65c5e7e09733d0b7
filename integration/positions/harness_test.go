// Package positions_test tests that consumer groups survive data loss in Redis. evtlog stores each
// group's position in the archive. The tests wipe Redis or revert it to an older state, and then
// check which records the restored group receives.
package positions_test

import (
	"context"
	"encoding/json"
	"errors"
	"iter"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

const name evtlog.StreamName = "shop/orders"

// testEnv contains the Redis server and the archive that the runtimes of one test share.
type testEnv struct {
	t     *testing.T
	ctx   context.Context
	redis *redistest.Server
	url   string
	// dial replaces the dialer of the runtimes, unless it is nil.
	dial  func(ctx context.Context, network, addr string) (net.Conn, error)
	store archive.Archive
}

func newTestEnv(t *testing.T) *testEnv {
	t.Parallel()
	redis := redistest.Start(t)
	return &testEnv{t: t, ctx: wait.Context(t), redis: redis, url: redis.URL(), store: openFile(t)}
}

func openFile(t *testing.T) *archivefile.File {
	file, err := archivefile.Create(filepath.Join(t.TempDir(), "archive.db"))
	must(t, err)
	t.Cleanup(func() { must(t, file.Close()) })
	return file
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (w *testEnv) wipe() { w.redis.Do("FLUSHALL") }

// save writes the snapshot that restartFromSnapshot loads.
func (w *testEnv) save() { w.redis.Do("SAVE") }

func (w *testEnv) restartFromSnapshot() {
	w.redis.Kill()
	w.redis.Restart()
}

// storedPosition returns the position of the group g in the archive.
func (w *testEnv) storedPosition() redislog.Position {
	var snapshot struct{ Groups map[string]redislog.Position }
	for r, err := range w.store.Read(w.ctx, name.Positions(), archive.Range{Reverse: true}) {
		if errors.Is(err, evtlog.ErrGap) { // a newer snapshot replaced this one during the read
			return w.storedPosition()
		}
		must(w.t, err)
		must(w.t, json.Unmarshal([]byte(r.Fields[0].Value), &snapshot))
		break
	}
	return snapshot.Groups["g"]
}

// process is a runtime that has opened the stream. It represents one process of an application.
type process struct {
	*testEnv
	rt      *runtime.Runtime
	stream  *runtime.Stream
	archive *faultyArchive

	mu     sync.Mutex
	events []notice.Notice
}

func (w *testEnv) start() *process { return w.startWith(&faultyArchive{Archive: w.store}, false) }

func (w *testEnv) startWithoutArchive() *process { return w.startWith(nil, true) }

func (w *testEnv) startWith(a *faultyArchive, readOnly bool) *process {
	cfg := runtime.StreamConfig{Name: name, ReadOnly: readOnly, ExternalArchive: a == nil}
	if a != nil {
		cfg.Archive = a
	}
	if !readOnly {
		cfg.Durability = runtime.Batch(10_000)
	}
	p := w.open(cfg)
	p.archive = a
	return p
}

func (w *testEnv) open(cfg runtime.StreamConfig) *process {
	p := &process{testEnv: w}
	rt, err := fixture.StartForTest(w.ctx, fixture.Process{
		Redis: runtime.Redis{URL: w.url, Dialer: w.dial}, Streams: []runtime.StreamConfig{cfg}, Observer: p.observe, Logger: slog.New(slog.DiscardHandler),
	})
	must(w.t, err)
	w.t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	p.rt, p.stream = rt, rt.Stream(name)
	return p
}

func (p *process) observe(e notice.Notice) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.events = append(p.events, e)
}

func noticesOf[E notice.Notice](p *process) (found []E) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range p.events {
		if e, ok := e.(E); ok {
			found = append(found, e)
		}
	}
	return found
}

func (p *process) stop() { must(p.t, p.rt.Stop(p.ctx)) }

// crash stops the process without letting it write to the archive. The stop still reaches Redis, so
// the caller must then wipe or revert Redis.
func (p *process) crash() {
	p.archive.isUnavailable.Store(true)
	_ = p.rt.Stop(p.ctx) // it fails if records are not archived
}

// add appends n records with ten keys.
func (p *process) add(n int) (ids []evtid.ID) {
	records := make([][]evtlog.Field, n)
	for i := range records {
		records[i] = []evtlog.Field{evtlog.F(evtlog.KeyField, strconv.Itoa(i%10)), evtlog.F("n", strconv.Itoa(i))}
	}
	receipts, err := p.stream.AppendBatch(p.ctx, records...)
	must(p.t, err)
	for _, r := range receipts {
		ids = append(ids, r.ID)
	}
	return ids
}

// archiveAndTrim archives the records and stores the positions of the groups.
func (p *process) archiveAndTrim() { must(p.t, p.stream.ArchiveAndTrim(p.ctx)) }

func (p *process) group() *runtime.Group { return p.stream.Group("g") }

func (p *process) lag() runtime.Lag {
	lag, err := p.group().Lag(p.ctx)
	must(p.t, err)
	return lag
}

func (p *process) consume(h *handler, cfg runtime.ConsumerConfig) *runtime.Consumer {
	c, err := p.group().Consume(p.ctx, h.handle, withTimers(cfg))
	must(p.t, err)
	return c
}

// withTimers sets a backoff so long that only the next process retries a failed record, and a short
// Block so that Pause returns quickly.
func withTimers(cfg runtime.ConsumerConfig) runtime.ConsumerConfig {
	cfg.MinIdle, cfg.RetryMin, cfg.Block = time.Hour, time.Hour, 100*time.Millisecond
	return cfg
}

// catchUp appends a marker record, waits until the group has handled it and all earlier records,
// and returns the marker's ID.
func (p *process) catchUp(h *handler) (last evtid.ID) {
	p.archiveAndTrim()
	last = p.add(1)[0]
	wait.For(p.t, "the group to get the newest record", func() bool { return slices.Contains(h.got(), last) })
	must(p.t, p.rt.Drain(p.ctx))
	return last
}

// expect starts a consumer, and checks that it receives exactly the records in want.
func (p *process) expect(cfg runtime.ConsumerConfig, want ...evtid.ID) *handler {
	p.t.Helper()
	h := &handler{}
	p.consume(h, cfg)
	last := p.catchUp(h)
	h.expect(p.t, append(slices.Clone(want), last))
	return h
}

// handler stores its deliveries, and returns the record's entry in errs as the result.
type handler struct {
	errs map[evtid.ID]error

	mu         sync.Mutex
	deliveries []evtlog.Delivery
}

func (h *handler) handle(_ context.Context, d evtlog.Delivery) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.deliveries = append(h.deliveries, d)
	return h.errs[d.ID]
}

func (h *handler) all() []evtlog.Delivery {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.deliveries)
}

func (h *handler) got() (ids []evtid.ID) {
	for _, d := range h.all() {
		ids = append(ids, d.ID)
	}
	return ids
}

// has reports whether all of the records were delivered.
func (h *handler) has(ids []evtid.ID) bool {
	got := map[evtid.ID]bool{}
	for _, id := range h.got() {
		got[id] = true
	}
	return !slices.ContainsFunc(ids, func(id evtid.ID) bool { return !got[id] })
}

func (h *handler) expect(t *testing.T, want []evtid.ID) {
	t.Helper()
	got := slices.SortedFunc(slices.Values(h.got()), evtid.ID.Compare)
	if !slices.Equal(got, want) {
		t.Fatalf("the group got %d records, want %d:\n got %v\nwant %v", len(got), len(want), got, want)
	}
}

var (
	errFails              = errors.New("the handler fails")
	errArchiveUnavailable = errors.New("the archive is unavailable")
)

// faultyArchive wraps the shared archive, so that a test can make it fail for a single process.
type faultyArchive struct {
	archive.Archive
	isUnavailable atomic.Bool
	// rejects is a stream whose appends fail.
	rejects evtlog.StreamName
	// writes counts appends and drops.
	writes atomic.Int64
	// beforeCall runs once, before the next call.
	beforeCall atomic.Pointer[func()]
}

func (a *faultyArchive) check() error {
	if f := a.beforeCall.Swap(nil); f != nil {
		(*f)()
	}
	if a.isUnavailable.Load() {
		return errArchiveUnavailable
	}
	return nil
}

func (a *faultyArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	if a.check() != nil || stream == a.rejects {
		return evtid.ID{}, errArchiveUnavailable
	}
	a.writes.Add(1)
	return a.Archive.Append(ctx, stream, prev, records)
}

func (a *faultyArchive) Drop(ctx context.Context, stream evtlog.StreamName, to archive.Floor, keys ...archive.KeySpan) error {
	if err := a.check(); err != nil {
		return err
	}
	a.writes.Add(1)
	return a.Archive.Drop(ctx, stream, to, keys...)
}

func (a *faultyArchive) Watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error) {
	if err := a.check(); err != nil {
		return evtid.ID{}, err
	}
	return a.Archive.Watermark(ctx, stream)
}

func (a *faultyArchive) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	if err := a.check(); err != nil {
		return func(yield func(evtlog.Record, error) bool) { yield(evtlog.Record{}, err) }
	}
	return a.Archive.Read(ctx, stream, r)
}
