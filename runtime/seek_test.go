package runtime_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

var sq = evtlog.StreamName("q/s")

// recorder is a handler that records the entries, and how often each was handled.
type recorder struct {
	mu    sync.Mutex
	times map[evtid.ID]int
	order []evtid.ID
}

func (l *recorder) handle(_ context.Context, d evtlog.Delivery) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.times == nil {
		l.times = map[evtid.ID]int{}
	}
	l.times[d.ID]++
	l.order = append(l.order, d.ID)
	return nil
}

func (l *recorder) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.order)
}

// archived starts a runtime whose stream keeps the last few of n records live.
func archived(t *testing.T, n int, h evtlog.Handler) (*runtime.Runtime, *runtime.Stream, []evtid.ID) {
	t.Helper()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()},
		Streams: []runtime.StreamConfig{{
			Name: "q/s", Archive: archivetest.NewMemory(), Durability: runtime.Commit,
			Retention: evtlog.Keep{Last: 5, Exact: true},
		}},
		Consumers: []fixture.Consumer{{
			Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m", Block: 50 * time.Millisecond},
			Handler: h,
		}},
	})
	log := rt.Stream("q/s")
	var ids []evtid.ID
	for i := range n {
		id, err := log.Append(bounded(t), evtlog.F("n", fmt.Sprint(i)))
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	return rt, log, ids
}

func TestPauseSeekResume(t *testing.T) {
	t.Parallel()
	var l recorder
	rt, log, ids := archived(t, 20, l.handle)
	ctx := bounded(t)
	wait.For(t, "all are handled", func() bool { return l.count() == 20 })
	if err := rt.Drain(ctx); err != nil {
		t.Fatal(err)
	}
	if err := log.Sweep(ctx); err != nil {
		t.Fatal(err)
	}
	dry, err := rt.Stream(sq).Group("g").PlanSeek(ctx, ids[3])
	if err != nil || dry.RepeatedRecords != 16 || dry.SkippedRecords != 0 || !dry.Exact || dry.Done {
		t.Fatalf("dry run: %+v, %v; want 16 repeated", dry, err)
	}
	if err := rt.Stream(sq).Group("g").Pause(ctx); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "health reports the pause", func() bool { return rt.Health().State == notice.Degraded })
	done, err := rt.Stream(sq).Group("g").Seek(ctx, ids[3])
	if err != nil || done.RepeatedRecords != 16 || !done.Done {
		t.Fatalf("Seek: %+v, %v", done, err)
	}
	if s := rt.Consumers()[0].Stats(); !s.Paused || l.count() != 20 {
		t.Errorf("it resumed what was paused before: %+v", s)
	}
	lags, err := rt.Stream(sq).Admin().Lags(ctx)
	if err != nil || len(lags) != 1 || !lags[0].Exact || lags[0].Entries != 16 || lags[0].Oldest != ids[4] {
		t.Errorf("lag = %+v, %v; want 16 from %v", lags, err, ids[4])
	}
	if err := rt.Stream(sq).Group("g").Resume(ctx); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the rest is handled again", func() bool { return l.count() == 36 })
	for i, id := range ids {
		want := 2
		if i < 4 {
			want = 1
		}
		if l.times[id] != want {
			t.Errorf("record %d was handled %d times, want %d", i, l.times[id], want)
		}
	}
	wait.For(t, "it is ready again", func() bool { return rt.Health().OK() })
	if lags, err = rt.Stream(sq).Admin().Lags(ctx); err != nil || !lags[0].Exact || lags[0].Entries > 16 {
		t.Errorf("lag = %+v, %v", lags, err)
	}
}

func TestSeekToTheEnds(t *testing.T) {
	t.Parallel()
	var l recorder
	rt, _, ids := archived(t, 10, l.handle)
	ctx := bounded(t)
	wait.For(t, "all are handled", func() bool { return l.count() == 10 })
	if err := rt.Drain(ctx); err != nil {
		t.Fatal(err)
	}
	r, err := rt.Stream(sq).Group("g").PlanSeek(ctx, ids[0].Prev())
	if err != nil || r.RepeatedRecords != 10 {
		t.Errorf("to the first record: %+v, %v", r, err)
	}
	if r, err = rt.Stream(sq).Group("g").Seek(ctx, evtid.Max); err != nil || r.Target != ids[9] {
		t.Errorf("to the future: %+v, %v; want the end", r, err)
	}
	if r, err = rt.Stream(sq).Group("g").PlanSeek(ctx, evtid.ID{}); err != nil || r.RepeatedRecords != 10 {
		t.Errorf("to the head: %+v, %v", r, err)
	}
	if _, err = rt.Stream(sq).Group("none").PlanSeek(ctx, evtid.ID{}); !errors.Is(err, evtlog.ErrNoGroup) {
		t.Errorf("no such group: %v", err)
	}
	if err := rt.Stream(sq).Group("none").Pause(ctx); !errors.Is(err, evtlog.ErrNoGroup) {
		t.Errorf("pausing a group that does not exist: %v", err)
	}
}

// A group that is deleted after a seek is created again at the position of the seek, and not
// at the one that its members had reached before.
func TestGroupDeletedAfterASeekIsCreatedThere(t *testing.T) {
	t.Parallel()
	var l recorder
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}},
		Consumers: []fixture.Consumer{{
			Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m", Block: 50 * time.Millisecond},
			Handler: l.handle,
		}},
	})
	log := rt.Stream("q/s")
	ctx := bounded(t)
	var ids []evtid.ID
	for i := range 5 {
		id, err := log.Append(ctx, evtlog.F("n", fmt.Sprint(i)))
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	wait.For(t, "all are handled", func() bool { return l.count() == 5 })
	if err := rt.Drain(ctx); err != nil {
		t.Fatal(err)
	}
	if err := rt.Stream(sq).Group("g").Pause(ctx); err != nil {
		t.Fatal(err)
	}
	if _, err := rt.Stream(sq).Group("g").Seek(ctx, ids[1]); err != nil {
		t.Fatal(err)
	}
	stream := keyspace.StreamName("q/s")
	if reply := srv.Do("XGROUP", "DESTROY", stream.Key(), "g"); reply != ":1" {
		t.Fatal(reply)
	}
	if err := rt.Stream(sq).Group("g").Resume(ctx); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "what it was moved back over is handled again", func() bool { return l.count() >= 8 })
	if l.times[ids[1]] != 1 || l.times[ids[2]] != 2 || l.times[ids[4]] != 2 {
		t.Errorf("handled %v of %v", l.times, ids)
	}
}
