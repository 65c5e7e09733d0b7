package archiver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/recoverytest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/notice"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const feed = evtlog.StreamName("cm/feed")

// noon is the time at which the test records begin. They are one millisecond apart.
var noon = time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)

func id(n int) evtid.ID {
	if n == 0 {
		return evtid.ID{}
	}
	id, err := evtid.Make(noon.UnixMilli()+int64(n), 1, 0)
	if err != nil {
		panic(err)
	}
	return id
}

// fixture contains a stream on a real Redis server, an in-memory archive, and the emitted notices.
type fixture struct {
	t      testing.TB
	server *redistest.Server
	log    *redislog.Log
	arch   *archivetest.Memory

	mu       sync.Mutex
	appended int
	events   []notice.Notice
}

func newFixture(t testing.TB) *fixture {
	t.Helper()
	w := &fixture{t: t, server: redistest.Start(t)}
	w.reset()
	return w
}

// reset begins again with an empty server and archive.
func (w *fixture) reset() {
	w.t.Helper()
	w.server.Do("FLUSHALL")
	w.arch, w.appended, w.events = archivetest.NewMemory(), 0, nil
	if w.log == nil {
		client, err := redislog.Open(w.t.Context(), redislog.Config{URL: w.server.URL(), CommandTimeout: time.Hour})
		if err != nil {
			w.t.Fatal(err)
		}
		w.t.Cleanup(func() { _ = client.Close() })
		w.log = client.ArchivedLog(feed)
	}
}

// append appends the next n records.
func (w *fixture) append(n int) {
	w.t.Helper()
	writer, err := w.log.NewWriter(context.Background())
	if err != nil {
		w.t.Fatal(err)
	}
	defer writer.Close()
	for i := range n {
		writer.Append(id(w.appended+i+1), []evtlog.Field{evtlog.F("n", fmt.Sprint(w.appended+i+1))})
	}
	err = writer.Flush()
	for i := range n {
		err = errors.Join(err, writer.ReceiveAppend(id(w.appended+i+1)))
	}
	if err != nil {
		w.t.Fatal(err)
	}
	w.appended += n
}

func (w *fixture) observe(e notice.Notice) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.events = append(w.events, e)
}

// events returns the events of one type.
func events[E notice.Notice](w *fixture) (out []E) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range w.events {
		if e, ok := e.(E); ok {
			out = append(out, e)
		}
	}
	return out
}

// archiver returns the worker of a new archiver, as another process would create it. If log is nil,
// the archiver uses w.log.
func (w *fixture) archiver(cfg Config, log Log) *worker {
	w.t.Helper()
	if log == nil {
		log = w.log
	}
	cfg.Stream, cfg.Observer = feed, w.observe
	return New(cfg, fixedClockLog{log}, w.arch, recoverytest.New(w.log, w.arch, w.observe)).newWorker()
}

// fixedClockLog is a Log whose clock is stopped at one hour after noon.
type fixedClockLog struct{ Log }

func (fixedClockLog) Time(context.Context) (time.Time, error) { return noon.Add(time.Hour), nil }

func (w *fixture) archived() (ids []evtid.ID) {
	w.t.Helper()
	for r, err := range w.arch.Read(context.Background(), feed, archive.Range{}) {
		if err != nil {
			w.t.Fatal(err)
		}
		ids = append(ids, r.ID)
	}
	return ids
}

func (w *fixture) inRedis() (ids []evtid.ID) {
	w.t.Helper()
	page, _, err := w.log.Page(context.Background(), evtid.ID{}, evtid.Max, 1_000_000)
	if err != nil {
		w.t.Fatal(err)
	}
	for _, r := range page {
		ids = append(ids, r.ID)
	}
	return ids
}

// check fails the test unless the archive and the newer records in Redis together contain every
// record exactly once, and no trim has passed the published watermark.
func (w *fixture) check() {
	w.t.Helper()
	read, inRedis := w.archived(), w.inRedis()
	watermark := evtid.ID{}
	if len(read) > 0 {
		watermark = read[len(read)-1]
	}
	for _, id := range inRedis {
		if watermark.Less(id) {
			read = append(read, id)
		}
	}
	want := make([]evtid.ID, w.appended)
	for i := range want {
		want[i] = id(i + 1)
	}
	if !slices.Equal(read, want) {
		w.t.Fatalf("%d of %d records can be read; the archive ends at %q, %d are in Redis", len(read), len(want), watermark, len(inRedis))
	}
	published, err := w.log.PublishedWatermark(context.Background())
	if err != nil || watermark.Less(published) || len(inRedis) < w.appended && published.Less(id(w.appended-len(inRedis))) {
		w.t.Fatalf("published %q, archived %q, %d in Redis of %d, %v", published, watermark, len(inRedis), w.appended, err)
	}
}

// regularCycle runs one tick, and treats activity.ErrUnfinished as success.
func (w *worker) regularCycle(ctx context.Context) error {
	if err := w.tick(ctx); !errors.Is(err, activity.ErrUnfinished) {
		return err
	}
	return nil
}
