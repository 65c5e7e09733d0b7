package runtime_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

var testStream = evtlog.StreamName("q/s")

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

// startWithArchivedRecords starts a runtime with one consumer and appends n records. The stream has
// an archive and a retention of five records.
func startWithArchivedRecords(t *testing.T, n int, h evtlog.Handler) (*runtime.Runtime, *runtime.Stream, []evtid.ID) {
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
		id, err := log.Append(testContext(t), evtlog.F("n", fmt.Sprint(i)))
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
	rt, log, ids := startWithArchivedRecords(t, 20, l.handle)
	ctx := testContext(t)
	wait.For(t, "all are handled", func() bool { return l.count() == 20 })
	if err := rt.Drain(ctx); err != nil {
		t.Fatal(err)
	}
	if err := log.ArchiveAndTrim(ctx); err != nil {
		t.Fatal(err)
	}
	dry, err := rt.Stream(testStream).Group("g").PlanSeek(ctx, ids[3])
	if err != nil || dry.RedeliveredRecords != 16 || dry.SkippedRecords != 0 || !dry.Exact || dry.Done {
		t.Fatalf("dry run: %+v, %v; want 16 repeated", dry, err)
	}
	if err := rt.Stream(testStream).Group("g").Pause(ctx); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "health reports the pause", func() bool { return rt.Health().State == notice.Degraded })
	done, err := rt.Stream(testStream).Group("g").Seek(ctx, ids[3])
	if err != nil || done.RedeliveredRecords != 16 || !done.Done {
		t.Fatalf("Seek: %+v, %v", done, err)
	}
	if s := rt.Consumers()[0].Stats(); !s.Paused || l.count() != 20 {
		t.Errorf("it resumed what was paused before: %+v", s)
	}
	lags, err := rt.Stream(testStream).Admin().Lags(ctx)
	if err != nil || len(lags) != 1 || !lags[0].Exact || lags[0].Records != 16 || lags[0].Oldest != ids[4] {
		t.Errorf("lag = %+v, %v; want 16 from %v", lags, err, ids[4])
	}
	if err := rt.Stream(testStream).Group("g").Resume(ctx); err != nil {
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
	lags, err = rt.Stream(testStream).Admin().Lags(ctx)
	if err != nil || !lags[0].Exact || lags[0].Records > 16 {
		t.Errorf("lag = %+v, %v", lags, err)
	}
}

func TestSeekToTheEnds(t *testing.T) {
	t.Parallel()
	var l recorder
	rt, _, ids := startWithArchivedRecords(t, 10, l.handle)
	ctx := testContext(t)
	wait.For(t, "all are handled", func() bool { return l.count() == 10 })
	if err := rt.Drain(ctx); err != nil {
		t.Fatal(err)
	}
	r, err := rt.Stream(testStream).Group("g").PlanSeek(ctx, ids[0].Prev())
	if err != nil || r.RedeliveredRecords != 10 {
		t.Errorf("to the first record: %+v, %v", r, err)
	}
	r, err = rt.Stream(testStream).Group("g").Seek(ctx, evtid.Max)
	if err != nil || r.Target != ids[9] {
		t.Errorf("to the future: %+v, %v; want the end", r, err)
	}
	r, err = rt.Stream(testStream).Group("g").PlanSeek(ctx, evtid.ID{})
	if err != nil || r.RedeliveredRecords != 10 {
		t.Errorf("to the head: %+v, %v", r, err)
	}
	_, err = rt.Stream(testStream).Group("none").PlanSeek(ctx, evtid.ID{})
	if !errors.Is(err, evtlog.ErrNoGroup) {
		t.Errorf("no such group: %v", err)
	}
	if err := rt.Stream(testStream).Group("none").Pause(ctx); !errors.Is(err, evtlog.ErrNoGroup) {
		t.Errorf("pausing a group that does not exist: %v", err)
	}
}

// If a group is deleted after a seek, its consumer must recreate it at the target of the seek
// rather than at the consumer's earlier position.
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
	ctx := testContext(t)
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
	if err := rt.Stream(testStream).Group("g").Pause(ctx); err != nil {
		t.Fatal(err)
	}
	if _, err := rt.Stream(testStream).Group("g").Seek(ctx, ids[1]); err != nil {
		t.Fatal(err)
	}
	stream := keyspace.StreamName("q/s")
	if reply := srv.Do("XGROUP", "DESTROY", stream.Key(), "g"); reply != ":1" {
		t.Fatal(reply)
	}
	if err := rt.Stream(testStream).Group("g").Resume(ctx); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "what it was moved back over is handled again", func() bool { return l.count() >= 8 })
	if l.times[ids[1]] != 1 || l.times[ids[2]] != 2 || l.times[ids[4]] != 2 {
		t.Errorf("handled %v of %v", l.times, ids)
	}
}

// seekWithHook moves a group to the start of the log, and calls meanwhile once while the seek has
// paused the group's consumers.
func seekWithHook(t *testing.T, meanwhile func(rt *runtime.Runtime)) *runtime.Runtime {
	t.Helper()
	srv, arch, _ := writeAndStop(t, 3)
	var l recorder
	rt := startAndConsume(t, srv, arch, &l, 3)
	var called atomic.Bool
	arch.SetHook(func(_ context.Context, step archivetest.Step) error {
		if step == archivetest.BeforeRead && called.CompareAndSwap(false, true) {
			meanwhile(rt)
		}
		return nil
	})
	if _, err := rt.Stream(testStream).Group("g").Seek(testContext(t), evtid.ID{}); err != nil {
		t.Fatal(err)
	}
	return rt
}

// A group that was paused during a seek stays paused after it.
func TestPauseDuringASeekOutlivesIt(t *testing.T) {
	t.Parallel()
	rt := seekWithHook(t, func(rt *runtime.Runtime) {
		if err := rt.Stream(testStream).Group("g").Pause(testContext(t)); err != nil {
			t.Error(err)
		}
	})
	if s := rt.Consumers()[0].Stats(); !s.Paused {
		t.Error("the seek has ended the pause")
	}
	if err := rt.Stream(testStream).Group("g").Resume(testContext(t)); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the consumer works again", func() bool { return rt.Health().OK() })
}

// Consumers stay paused until the seek ends, even if Resume is called or another seek ends first.
func TestConsumersStayPausedDuringASeek(t *testing.T) {
	t.Parallel()
	rt := seekWithHook(t, func(rt *runtime.Runtime) {
		if err := rt.Stream(testStream).Group("g").Resume(testContext(t)); err != nil {
			t.Error(err)
		}
		if s := rt.Consumers()[0].Stats(); !s.Paused {
			t.Error("Resume has ended the pause of the seek")
		}
		if _, err := rt.Stream(testStream).Group("g").Seek(testContext(t), evtid.Max); err != nil {
			t.Error(err)
		}
		if s := rt.Consumers()[0].Stats(); !s.Paused {
			t.Error("another seek has ended the pause of the first")
		}
	})
	wait.For(t, "the consumer works again", func() bool { return rt.Health().OK() && !rt.Consumers()[0].Stats().Paused })
}

// startWithBlockedHandler starts a runtime with a consumer whose handler blocks until the test
// ends.
func startWithBlockedHandler(t *testing.T) *runtime.Runtime {
	t.Helper()
	running, release := make(chan struct{}), make(chan struct{})
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: redistest.Start(t).URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}},
		Consumers: []fixture.Consumer{{
			Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: func(context.Context, evtlog.Delivery) error {
				close(running)
				<-release
				return nil
			},
		}},
	})
	t.Cleanup(func() { close(release) })
	log := rt.Stream("q/s")
	appendN(t, log, 1)
	<-running
	return rt
}

// Pause fails if Resume is called before the consumers have paused.
func TestResumeEndsAPauseThatWaits(t *testing.T) {
	t.Parallel()
	rt := startWithBlockedHandler(t)
	paused := make(chan error, 1)
	go func() { paused <- rt.Stream(testStream).Group("g").Pause(testContext(t)) }()
	wait.For(t, "Pause to return", func() bool {
		if err := rt.Stream(testStream).Group("g").Resume(testContext(t)); err != nil {
			t.Fatal(err)
		}
		return len(paused) > 0
	})
	if err := <-paused; !strings.Contains(fmt.Sprint(err), "resumed") {
		t.Errorf("Pause: %v", err)
	}
}

// The paused flag is stored in Redis, so a consumer must follow a change made by any process.
func TestPauseReachesOtherProcesses(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}},
		Consumers: []fixture.Consumer{{Stream: "q/s", Group: "g", Handler: func(context.Context, evtlog.Delivery) error { return nil }}},
	})
	client, err := redislog.Open(t.Context(), redislog.Config{URL: srv.URL()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for _, paused := range []bool{true, false} {
		if err := client.Log("q/s").Group("g").SetPaused(t.Context(), paused); err != nil {
			t.Fatal(err)
		}
		wait.For(t, "the consumer to follow", func() bool { return rt.Consumers()[0].Stats().Paused == paused })
	}
	if err := client.Log("q/s").Group("absent").SetPaused(t.Context(), true); !errors.Is(err, evtlog.ErrNoGroup) {
		t.Errorf("a group that is not there: %v", err)
	}
}

// writeAndStop appends and archives n records, trims Redis to the newest five, and stops the
// writer. No process remains that could publish the watermark again.
func writeAndStop(t *testing.T, n int) (*redistest.Server, *archivetest.Memory, []evtid.ID) {
	t.Helper()
	srv, arch := redistest.Start(t), archivetest.NewMemory()
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()},
		Streams: []runtime.StreamConfig{{
			Name: "q/s", Archive: arch, Durability: runtime.Commit, Retention: evtlog.Keep{Last: 5, Exact: true},
		}},
	})
	log := rt.Stream("q/s")
	ids := appendN(t, log, n)
	if err := log.ArchiveAndTrim(testContext(t)); err != nil {
		t.Fatal(err)
	}
	if err := rt.Stop(testContext(t)); err != nil {
		t.Fatal(err)
	}
	return srv, arch, ids
}

// startAndConsume starts a read-only runtime with one consumer, and waits until it has handled n
// records.
func startAndConsume(t *testing.T, srv *redistest.Server, arch *archivetest.Memory, l *recorder, n int) *runtime.Runtime {
	t.Helper()
	rt := start(t, fixture.Process{
		Redis:   runtime.Redis{URL: srv.URL()},
		Streams: []runtime.StreamConfig{{Name: "q/s", ReadOnly: true, Archive: arch}},
		Consumers: []fixture.Consumer{{
			Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m", Block: 50 * time.Millisecond},
			Handler: l.handle,
		}},
	})
	wait.For(t, "all are handled", func() bool { return l.count() == n })
	if err := rt.Drain(testContext(t)); err != nil {
		t.Fatal(err)
	}
	return rt
}

func TestSeekToStartRedeliversArchivedRecords(t *testing.T) {
	t.Parallel()
	srv, arch, _ := writeAndStop(t, 20)
	var l recorder
	rt := startAndConsume(t, srv, arch, &l, 20)
	r, err := rt.Stream(testStream).Group("g").Seek(testContext(t), evtid.ID{})
	if err != nil || r.RedeliveredRecords != 20 || !r.Exact {
		t.Fatalf("Seek: %+v, %v; want 20 repeated", r, err)
	}
	wait.For(t, "all are handled again", func() bool { return l.count() == 40 })
}

// The lag of a group that has been deleted is unknown, and Why says so.
func TestLagOfDeletedGroupIsUnknown(t *testing.T) {
	t.Parallel()
	srv, arch, _ := writeAndStop(t, 3)
	var l recorder
	rt := startAndConsume(t, srv, arch, &l, 3)
	if err := rt.Stream(testStream).Group("g").Pause(testContext(t)); err != nil {
		t.Fatal(err)
	}
	srv.Do("EVAL", "redis.call('XGROUP', 'DESTROY', KEYS[1], 'g') return redis.call('DEL', KEYS[2])", "2",
		testStream.Key(), testStream.CatchUpStream("g")) // keeps the paused flag, so that the consumer does not recreate the group
	lags, err := rt.Stream(testStream).Admin().Lags(testContext(t))
	if err != nil || len(lags) != 1 || lags[0].Exact || !strings.Contains(lags[0].Why, "missing from Redis") {
		t.Errorf("%+v, %v", lags, err)
	}
}

// openRedisLog returns direct access to the stream q/s in Redis, without a runtime.
func openRedisLog(t *testing.T, srv *redistest.Server) *redislog.Log {
	t.Helper()
	client, err := redislog.Open(testContext(t), redislog.Config{URL: srv.URL()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	key := keyspace.StreamName("q/s")
	return client.Log(key)
}

func TestLagCountsWhatOnlyTheArchiveHas(t *testing.T) {
	t.Parallel()
	srv, arch, ids := writeAndStop(t, 20)
	ctx := testContext(t)
	log := openRedisLog(t, srv)
	key := log.Stream()
	lagOf := func(what string, arch archive.Archive) runtime.Lag {
		t.Helper()
		lags, err := readOnly(t, srv, arch).Admin().Lags(ctx)
		if err != nil || len(lags) != 1 {
			t.Fatalf("%s: %+v, %v", what, lags, err)
		}
		return lags[0]
	}
	// A foreign program made the group, so nothing is recorded for it.
	srv.Do("XGROUP", "CREATE", key.Key(), "foreign", "0")
	srv.Do("DEL", key.Archived())
	if lag := lagOf("no watermark", arch); !lag.Exact || lag.Records != 20 || lag.Oldest != ids[0] {
		t.Errorf("without the watermark: %+v", lag)
	}
	if lag := lagOf("no watermark, no archive", nil); lag.Exact || lag.Records != 5 {
		t.Errorf("without watermark and archive: %+v", lag)
	}
	srv.Do("FLUSHALL")
	if _, err := log.Group("late").Create(ctx, redislog.Oldest()); err != nil {
		t.Fatal(err)
	}
	if lag := lagOf("flushed", arch); !lag.Exact || lag.Records != 20 || lag.Oldest != ids[0] {
		t.Errorf("after a flush: %+v", lag)
	}
	down := errors.New("no node replies")
	arch.SetHook(func(context.Context, archivetest.Step) error { return down })
	if lag := lagOf("no reply", arch); lag.Exact || !strings.Contains(lag.Why, down.Error()) {
		t.Errorf("with an archive that does not reply: %+v", lag)
	}
}

// A process without the archive can also move a group. Its report counts only the records in Redis,
// and is marked as inexact.
func TestSeekWithoutArchiveReportsInexactCount(t *testing.T) {
	t.Parallel()
	srv, arch, _ := writeAndStop(t, 20)
	var l recorder
	rt := startAndConsume(t, srv, arch, &l, 20)
	g := readOnly(t, srv, nil).Group("g")
	for _, dry := range []bool{true, false} {
		seek := g.Seek
		if dry {
			seek = g.PlanSeek
		}
		r, err := seek(testContext(t), evtid.ID{})
		if err != nil || r.RedeliveredRecords != 5 || r.Exact || r.Done == dry {
			t.Errorf("dry %v: %+v, %v; want 5 repeated or more", dry, r, err)
		}
	}
	wait.For(t, "all are handled again", func() bool { return l.count() == 40 })
	if err := rt.Drain(testContext(t)); err != nil {
		t.Error(err)
	}
}

// Without an archive, trimmed records are lost to a group before any seek, so a seek does not
// count them as skipped.
func TestSeekDoesNotCountLostRecordsAsSkipped(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s", Retention: evtlog.Keep{Last: 5, Exact: true}}},
	})
	if _, err := openRedisLog(t, srv).Group("late").Create(testContext(t), redislog.Oldest()); err != nil {
		t.Fatal(err)
	}
	log := rt.Stream("q/s")
	ids := appendN(t, log, 20)
	if err := log.ArchiveAndTrim(testContext(t)); err != nil {
		t.Fatal(err)
	}
	r, err := rt.Stream(testStream).Group("late").PlanSeek(testContext(t), evtid.Max)
	if err != nil || r.SkippedRecords != 5 || !r.Exact || r.From != ids[14] {
		t.Errorf("to the end: %+v, %v; want 5 skipped", r, err)
	}
}
