// Package delay_test tests consumer groups with ConsumerConfig.Delay, which handle a record only
// after it has reached a given age. A record's age follows from its ID, so the tests write records
// with backdated IDs instead of waiting.
package delay_test

import (
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

const (
	name evtlog.StreamName = "shop/orders"
	day                    = 24 * time.Hour
	// short is a delay that is short enough to wait for in real time.
	short = 200 * time.Millisecond
)

// testEnv contains the Redis server, the archive and the bucket that the runtimes of one test
// share.
type testEnv struct {
	t     *testing.T
	ctx   context.Context
	redis *redistest.Server
	store archive.Archive
	// dial replaces the dialer of the runtimes, unless it is nil.
	dial func(ctx context.Context, network, addr string) (net.Conn, error)
}

func newTestEnv(t *testing.T) *testEnv {
	t.Parallel()
	file, err := archivefile.Create(filepath.Join(t.TempDir(), "archive.db"))
	must(t, err)
	t.Cleanup(func() { must(t, file.Close()) })
	store, err := history.New(file, history.Config{Bucket: t.TempDir()})
	must(t, err)
	return &testEnv{t: t, ctx: wait.Context(t), redis: redistest.Start(t), store: store}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// addScript appends one entry for every three arguments: Redis entry ID, record ID and key.
const addScript = `for i = 1, #ARGV, 3 do redis.call('XADD', KEYS[1], ARGV[i], 'id', ARGV[i + 1], 'key', ARGV[i + 2]) end return 1`

// add appends n records of the given age, with the keys "0" to "9" in rotation. IDs must increase,
// so a test must add its oldest records first.
func (w *testEnv) add(age time.Duration, n int) (ids []evtid.ID) {
	id, err := evtid.Before(time.Now().Add(-age))
	must(w.t, err)
	words := []string{"EVAL", addScript, "1", name.Key()}
	for i := range n {
		id = id.Next()
		ids = append(ids, id)
		words = append(words, id.Entry(), id.String(), strconv.Itoa(i%10))
	}
	w.redis.Do(words...)
	return ids
}

// process is a runtime that has opened the stream. It represents one process of an application.
type process struct {
	*testEnv
	rt     *runtime.Runtime
	stream *runtime.Stream
	group  *runtime.Group

	mu   sync.Mutex
	lost []notice.Lost
}

// start starts a process that archives the stream and trims it to keep.
func (w *testEnv) start(keep evtlog.Keep) *process {
	return w.open(runtime.StreamConfig{Archive: w.store, Durability: runtime.Batch(10_000), Retention: keep})
}

func (w *testEnv) open(cfg runtime.StreamConfig) *process {
	cfg.Name = name
	p := &process{testEnv: w}
	rt, err := fixture.StartForTest(w.ctx, fixture.Process{
		Redis: runtime.Redis{URL: w.redis.URL(), Dialer: w.dial}, Streams: []runtime.StreamConfig{cfg},
		Observer: p.observe, Logger: slog.New(slog.DiscardHandler),
	})
	must(w.t, err)
	w.t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	p.rt, p.stream = rt, rt.Stream(name)
	p.group = p.stream.Group("g")
	return p
}

// retentionByTier contains one retention under which records wait in Redis, and one under which
// they are trimmed and wait in the archive.
var retentionByTier = map[string]evtlog.Keep{"in Redis": {}, "archived": evtlog.KeepLast(1)}

// inEachTier runs test once for each entry of retentionByTier.
func inEachTier(t *testing.T, test func(t *testing.T, w *testEnv, keep evtlog.Keep)) {
	t.Parallel()
	for place, keep := range retentionByTier {
		t.Run(place, func(t *testing.T) { test(t, newTestEnv(t), keep) })
	}
}

func (p *process) observe(n notice.Notice) {
	if lost, ok := n.(notice.Lost); ok {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.lost = append(p.lost, lost)
	}
}

// lostByGroup reports whether a notice says that the group has lost a record.
func (p *process) lostByGroup(id evtid.ID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.lost, func(l notice.Lost) bool { return l.Group == "g" && l.After.Less(id) && !l.To.Less(id) })
}

func (p *process) stop()           { must(p.t, p.rt.Stop(p.ctx)) }
func (p *process) archiveAndTrim() { must(p.t, p.stream.ArchiveAndTrim(p.ctx)) }
func (p *process) drain()          { must(p.t, p.rt.Drain(p.ctx)) }

// consume starts a consumer with a retry backoff of an hour. Its short Block lets Pause return
// quickly.
func (p *process) consume(h *handler, delay time.Duration) *runtime.Consumer {
	p.t.Helper()
	c, err := p.group.Consume(p.ctx, h.handle, runtime.ConsumerConfig{Delay: delay, MinIdle: time.Hour, RetryMin: time.Hour, Block: 50 * time.Millisecond})
	must(p.t, err)
	return c
}

func (p *process) lag() runtime.Lag {
	p.t.Helper()
	lag, err := p.group.Lag(p.ctx)
	must(p.t, err)
	return lag
}

// expectWaiting checks that the group is up to date, and that n records wait for a delay.
func (p *process) expectWaiting(n int, delay time.Duration) {
	p.t.Helper()
	lag := p.lag()
	if lag.Records != 0 || lag.Behind != 0 || !lag.Exact || lag.Unattended || lag.NotDue != int64(n) || lag.NotDueMore || lag.Delay != delay {
		p.t.Fatalf("the lag is %+v, want %d records that wait for %s", lag, n, delay)
	}
}

// inCatchUpStream reports whether the group's catch-up stream contains a copy of the record.
func (w *testEnv) inCatchUpStream(id evtid.ID) bool {
	const count = `return tostring(#redis.call('XRANGE', KEYS[1], ARGV[1], ARGV[1]))`
	return w.redis.Do("EVAL", count, "1", name.CatchUpStream("g"), id.Entry()) == "1"
}

// handler stores its deliveries, and fails the test if a record is younger than delay. If errs
// contains an error for a record, the handler returns that error once.
type handler struct {
	t     *testing.T
	delay time.Duration

	mu         sync.Mutex
	errs       map[evtid.ID]error
	deliveries []evtlog.Delivery
}

func (w *testEnv) handler(delay time.Duration) *handler { return &handler{t: w.t, delay: delay} }

func (h *handler) handle(_ context.Context, d evtlog.Delivery) error {
	if age := time.Since(d.ID.Time()); age < h.delay { // the server has the same clock
		h.t.Errorf("record %s is handled at the age of %s, with a delay of %s", d.ID, age, h.delay)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.deliveries = append(h.deliveries, d)
	err := h.errs[d.ID]
	delete(h.errs, d.ID)
	return err
}

func (h *handler) all() []evtlog.Delivery {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.deliveries)
}

// got returns the delivered IDs in ascending order, including redeliveries.
func (h *handler) got() (ids []evtid.ID) {
	for _, d := range h.all() {
		ids = append(ids, d.ID)
	}
	slices.SortFunc(ids, evtid.ID.Compare)
	return ids
}

// await waits for the listed records, and fails the test if there was any additional delivery.
func (h *handler) await(lists ...[]evtid.ID) {
	h.t.Helper()
	want := slices.SortedFunc(slices.Values(slices.Concat(lists...)), evtid.ID.Compare)
	wait.For(h.t, strconv.Itoa(len(want))+" records", func() bool { return len(h.all()) >= len(want) })
	if got := h.got(); !slices.Equal(got, want) {
		h.t.Fatalf("the group got %d records, want %d:\n got %v\nwant %v", len(got), len(want), got, want)
	}
}

// expectFirstAttempts checks that waiting for the delay did not count as a delivery attempt.
func (h *handler) expectFirstAttempts() {
	h.t.Helper()
	for _, d := range h.all() {
		if d.Attempts != 1 {
			h.t.Errorf("record %s came with attempt %d", d.ID, d.Attempts)
		}
	}
}
