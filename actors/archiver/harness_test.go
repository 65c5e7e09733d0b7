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
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/notice"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const feed = evtlog.StreamName("cm/feed")

// noon is when the records of the tests begin, one a millisecond.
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

// world is a stream on a real server, an archive in memory, and what was ever appended.
type world struct {
	t      testing.TB
	server *redistest.Server
	log    *redislog.Log
	arch   *archivetest.Memory

	mu       sync.Mutex
	appended int
	events   []notice.Notice
}

func newWorld(t testing.TB) *world {
	t.Helper()
	w := &world{t: t, server: redistest.Start(t)}
	w.reset()
	return w
}

// reset begins again with an empty server and archive.
func (w *world) reset() {
	w.t.Helper()
	w.server.Do("FLUSHALL")
	w.arch, w.appended, w.events = archivetest.NewMemory(), 0, nil
	if w.log == nil {
		client, err := redislog.Open(w.t.Context(), redislog.Config{URL: w.server.URL(), CommandTimeout: time.Hour})
		if err != nil {
			w.t.Fatal(err)
		}
		w.t.Cleanup(func() { _ = client.Close() })
		w.log = client.Log(feed)
	}
}

// append appends the next n records.
func (w *world) append(n int) {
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

func (w *world) observe(e notice.Notice) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.events = append(w.events, e)
}

// events returns the events of one type.
func events[E notice.Notice](w *world) (out []E) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range w.events {
		if e, ok := e.(E); ok {
			out = append(out, e)
		}
	}
	return out
}

// archiver returns an archiver as a process would start it, on log, nil for the world's.
func (w *world) archiver(cfg Config, log Log) *Archiver {
	w.t.Helper()
	if log == nil {
		log = w.log
	}
	cfg.Stream, cfg.Observer = feed, w.observe
	return New(cfg, atOne{log}, w.arch)
}

// atOne is a server whose clock stands an hour after noon.
type atOne struct{ Log }

func (atOne) Time(context.Context) (time.Time, error) { return noon.Add(time.Hour), nil }

func (w *world) archived() (ids []evtid.ID) {
	w.t.Helper()
	for r, err := range w.arch.Read(context.Background(), feed, archive.Range{}) {
		if err != nil {
			w.t.Fatal(err)
		}
		ids = append(ids, r.ID)
	}
	return ids
}

func (w *world) live() (ids []evtid.ID) {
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

// check fails the test unless each record can be read exactly once, from the archive up to
// its watermark and live above it, and no trim went beyond the published watermark.
func (w *world) check() {
	w.t.Helper()
	read, live := w.archived(), w.live()
	watermark := evtid.ID{}
	if len(read) > 0 {
		watermark = read[len(read)-1]
	}
	for _, id := range live {
		if watermark.Less(id) {
			read = append(read, id)
		}
	}
	want := make([]evtid.ID, w.appended)
	for i := range want {
		want[i] = id(i + 1)
	}
	if !slices.Equal(read, want) {
		w.t.Fatalf("%d of %d records can be read; the archive ends at %q, %d are live", len(read), len(want), watermark, len(live))
	}
	published, err := w.log.PublishedWatermark(context.Background())
	if err != nil || watermark.Less(published) || len(live) < w.appended && published.Less(id(w.appended-len(live))) {
		w.t.Fatalf("published %q, archived %q, %d live of %d, %v", published, watermark, len(live), w.appended, err)
	}
}

// regularPass is a tick as the supervisor sees it.
func (a *Archiver) regularPass(ctx context.Context) error {
	if err := a.tick(ctx); !errors.Is(err, activity.ErrUnfinished) {
		return err
	}
	return nil
}
