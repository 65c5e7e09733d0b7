package publisher_test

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
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/supervisetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

func TestIdleWriterClosesItsConnection(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := newFixture(t, client(t, server.URL()), publisher.Config{}, nil)
	b.run(t, b.IdleAfter(100*time.Microsecond).Spec())
	idle := func() bool { return !strings.Contains(server.Do("CLIENT", "LIST"), "writer:") }
	var l results
	for i := range 200 {
		if i%10 == 0 {
			wait.For(t, "the connection to close", idle)
		}
		l.append(t, b, fmt.Sprint(i))
	}
	l.check(t, stored(t, b.log))
	if states := noticesOf[notice.StateChanged](&b.journal); len(states) != 2 || b.Stats().Reconnects != 0 {
		t.Errorf("waking counts as a fault: %v, %+v", states, b.Stats())
	}
	wait.For(t, "the connection to close", idle)
	server.Do("SET", feedStream(t).Key(), "text")
	if _, err := b.Append(wait.Context(t), evtlog.F("k", "v")); !errors.Is(err, evtlog.ErrWrongType) {
		t.Errorf("append to a string: %v", err)
	}
}

func TestPanicLosesNoAppend(t *testing.T) {
	t.Parallel()
	var inWriter atomic.Bool
	b := newFixture(t, client(t, redistest.Start(t).URL()), publisher.Config{OnCommit: func(_, _ evtid.ID, _ int) {
		if inWriter.Swap(false) {
			panic("in the writer")
		}
	}}, nil)
	component := b.run(t, supervisetest.Panicking(b.Spec()))
	var l results
	var load sync.WaitGroup
	var done atomic.Bool
	for i := range 16 {
		load.Go(func() {
			for n := 0; !done.Load(); n++ {
				l.append(t, b, fmt.Sprint(i, n))
			}
		})
	}
	for i, crash := range []func(){func() { component.Send(supervisetest.Panic{}) }, func() { inWriter.Store(true) }} {
		before := b.Stats().Appended
		wait.For(t, "load", func() bool { return b.Stats().Appended > before+100 })
		crash()
		wait.For(t, "the restart", func() bool {
			n := component.Node()
			return n.Restarts == i+1 && errors.As(n.Err, new(*supervise.PanicError))
		})
	}
	done.Store(true)
	load.Wait()
	l.check(t, stored(t, b.log))
}

// A load balancer sends no traffic to a degraded process, so the publisher must recover without an
// append.
func TestIdlePublisherRecoversWithoutAppend(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := newFixture(t, client(t, server.URL()), publisher.Config{}, nil)
	component := b.run(t, b.IdleAfter(10*time.Millisecond).Spec())
	server.Do("CONFIG", "SET", "maxmemory", "1")
	if _, err := b.Append(wait.Context(t), evtlog.F("k", "v")); !errors.Is(err, evtlog.ErrOutOfMemory) {
		t.Fatalf("append at the memory limit: %v", err)
	}
	wait.For(t, "a probe to be rejected", func() bool { return !strings.Contains(server.Do("INFO", "errorstats"), "OOM:count=1\r") })
	wait.For(t, "the reason", func() bool { return errors.Is(component.Node().Err, evtlog.ErrOutOfMemory) })
	server.Do("CONFIG", "SET", "maxmemory", "0")
	wait.For(t, "it is ready again", func() bool { return component.Node().State == notice.Ready })
	if records := stored(t, b.log); len(records) > 0 {
		t.Errorf("a probe has written %v", records)
	}
}

const job = "JOB0KHTOWnGLuC"

func TestStartStopStress(t *testing.T) {
	c := client(t, redistest.Start(t).URL())
	supervisetest.StressRunner(t, func() supervise.Spec {
		p := publisher.New(publisher.Config{}, c.Log(feedStream(t)), nil)
		return p.Spec()
	})
}

// An append before the start waits for the actor. An append after the stop is rejected.
func TestAppendBeforeStartAndAfterStop(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	p := publisher.New(publisher.Config{}, client(t, server.URL()).Log(feedStream(t)), nil)
	early := make(chan error, 1)
	go func() {
		_, err := p.Append(wait.Context(t), evtlog.F("k", "early"))
		early <- err
	}()
	wait.For(t, "it waits", func() bool { return p.Stats().Queued == 1 })
	system := supervise.NewSystem(supervise.Config{})
	if err := system.Start(wait.Context(t), p.Spec()); err != nil {
		t.Fatal(err)
	}
	if err := <-early; err != nil {
		t.Errorf("the early append: %v", err)
	}
	if err := system.Stop(wait.Context(t)); err != nil {
		t.Error(err)
	}
	if _, err := p.Append(wait.Context(t), evtlog.F("k", "late")); !errors.Is(err, evtlog.ErrStopped) {
		t.Errorf("the late append: %v", err)
	}
}

func TestPublisherCanStartAgainAfterStop(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	p := publisher.New(publisher.Config{}, client(t, server.URL()).Log(feedStream(t)), nil)
	for range 30 {
		system := supervise.NewSystem(supervise.Config{})
		if err := system.Start(wait.Context(t), p.Spec()); err != nil {
			t.Fatal(err)
		}
		if _, err := p.Append(wait.Context(t), evtlog.F("k", "v")); err != nil {
			t.Fatalf("append: %v", err)
		}
		if err := system.Stop(wait.Context(t)); err != nil {
			t.Errorf("stop: %v", err)
		}
	}
}

// If Redis was never reachable, the publisher is degraded and appends wait. A stop then succeeds
// and rejects the waiting appends.
func TestStopBeforeTheServerWasReached(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	p := publisher.New(publisher.Config{}, client(t, server.URL()).Log(feedStream(t)), nil)
	server.Kill()
	var j journal
	system := supervise.NewSystem(supervise.Config{Observer: j.observe})
	started := make(chan error, 1)
	go func() { started <- system.Start(wait.Context(t), p.Spec()) }()
	wait.For(t, "it is degraded", func() bool {
		tree := system.Tree()
		return len(tree) == 1 && tree[0].State == notice.Degraded && errors.Is(tree[0].Err, evtlog.ErrUnavailable)
	})
	waiting := make(chan error, 1)
	go func() {
		_, err := p.Append(wait.Context(t), evtlog.F("k", "v"))
		waiting <- err
	}()
	wait.For(t, "it waits", func() bool { return p.Stats().Queued == 1 })
	if err := system.Stop(wait.Context(t)); err != nil {
		t.Errorf("the stop said %v", err)
	}
	for _, err := range []error{<-started, <-waiting} {
		if !errors.Is(err, evtlog.ErrStopped) {
			t.Errorf("got %v", err)
		}
	}
}

func TestStopSendsQueuedRecordsAndAnnouncements(t *testing.T) {
	t.Parallel()
	const calls = 2000
	server := redistest.Start(t)
	b := startWithLongTimeout(t, server, publisher.Config{})
	sub, err := clientWithTimeout(t, server.URL(), wait.Timeout).Subscribe(wait.Context(t), "cm")
	if err != nil {
		t.Fatal(err)
	}
	defer sub.Close()
	var wg sync.WaitGroup
	var mu sync.Mutex
	committed := map[string]bool{}
	server.Pause()
	for i := range calls {
		wg.Go(func() {
			id, err := b.Announce(wait.Context(t), "scored", evtlog.F("job", job), evtlog.F("n", fmt.Sprint(i)))
			if err != nil {
				t.Errorf("announce: %v", err)
				return
			}
			mu.Lock()
			committed[id.String()] = true
			mu.Unlock()
		})
	}
	charged := 0
	for i := range calls {
		fields := []evtlog.Field{evtlog.F("event", "scored"), evtlog.F("job", job), evtlog.F("n", fmt.Sprint(i))}
		charged += evtlog.Size(fields) + publisher.PerRecord + 3*publisher.PerField
	}
	wait.For(t, "all are queued or sent", func() bool { return b.Stats().QueuedBytes == charged })
	stopped := make(chan error, 1)
	go func() { stopped <- b.system.Stop(wait.Context(t)) }()
	wait.For(t, "new appends are rejected", func() bool {
		// The queue still admits the append, and withdraws it when ctx ends: the writer waits
		// for the server.
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		_, err := b.Append(ctx, evtlog.F("k", "v"))
		return errors.Is(err, evtlog.ErrStopped)
	})
	server.Resume()
	if err := <-stopped; err != nil {
		t.Errorf("stop: %v", err)
	}
	wg.Wait()
	var before string
	for range calls {
		payload, err := sub.Receive(wait.Context(t))
		if err != nil {
			t.Fatal(err)
		}
		a, err := wire.DecodeAnnouncement(payload)
		if err != nil || !committed[a.ID.String()] || a.Event != "scored" || a.Job != job || a.Prev.String() != before {
			t.Fatalf("%s: %v; the one before was %q", payload, err, before)
		}
		before = a.ID.String()
		delete(committed, before)
	}
	if len(committed) != 0 {
		t.Errorf("%d records were not announced", len(committed))
	}
	if s := b.Stats(); s.Announced != calls {
		t.Errorf("stats %+v", s)
	}
}

// If Redis does not respond during a stop, the stop reports the uncertain appends, and every caller
// receives a typed error.
func TestStopDuringOutageReportsUncertainAppends(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := start(t, server.URL(), publisher.Config{}, nil)
	server.Pause()
	const calls = 6
	errs := make([]error, calls)
	var wg sync.WaitGroup
	for i := range calls {
		wg.Go(func() { _, errs[i] = b.Append(wait.Context(t), evtlog.F("k", "v")) })
	}
	wait.For(t, "all are sent or wait", func() bool {
		s := b.Stats()
		return s.Flushes > 0 && s.QueuedBytes == calls*(2+publisher.PerRecord+publisher.PerField)
	})
	err := b.system.Stop(wait.Context(t))
	if err == nil {
		t.Errorf("the stop said %v; want it to name the uncertain appends", err)
	}
	server.Kill()
	wg.Wait()
	uncertain := 0
	for _, err := range errs {
		var uncertainErr *evtlog.UncertainError
		switch {
		case errors.As(err, &uncertainErr):
			uncertain++
		case !errors.Is(err, evtlog.ErrStopped):
			t.Errorf("got %v", err)
		}
	}
	if s := b.Stats(); uncertain < 1 || uint64(uncertain) != s.Uncertain || uncertain+int(s.Rejected) != calls {
		t.Errorf("%d of %d uncertain, counted are %+v", uncertain, calls, s)
	}
}

// An announcement is published without waiting for another append. A rejected record is never
// announced.
func TestAnnounce(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := startWithLongTimeout(t, server, publisher.Config{})
	sub, err := client(t, server.URL()).Subscribe(wait.Context(t), "cm")
	if err != nil {
		t.Fatal(err)
	}
	defer sub.Close()
	first, err := b.Append(wait.Context(t), evtlog.F("k", "v"))
	if err != nil {
		t.Fatal(err)
	}
	server.Do("CONFIG", "SET", "maxmemory", "1")
	if _, err := b.Announce(wait.Context(t), "rejected", evtlog.F("job", job)); !errors.Is(err, evtlog.ErrOutOfMemory) {
		t.Errorf("announce at the memory limit: %v", err)
	}
	server.Do("CONFIG", "SET", "maxmemory", "0")
	id, err := b.Announce(wait.Context(t), "scored", evtlog.F("job", job), evtlog.F("pct", "83"), evtlog.F("pct", "84"))
	if err != nil {
		t.Fatal(err)
	}
	payload, err := sub.Receive(wait.Context(t))
	want := fmt.Sprintf(`{"event":"scored","job":%q,"evt":%q,"prev":%q,"pct":"83","pct":"84"}`, job, id, first)
	if err != nil || string(payload) != want {
		t.Errorf("got %s, %v\nwant %s", payload, err, want)
	}
	got := stored(t, b.log)
	if len(got) != 2 || fmt.Sprint(got[1].Fields) != "[{event scored} {job "+job+"} {pct 83} {pct 84}]" {
		t.Errorf("stored %#v", got)
	}
}

// If the connection breaks after a record is written but before it is announced, subscribers can
// detect the missing announcement through the prev IDs.
func TestAnnouncementsAcrossALostConnection(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	proxy := faultproxy.Start(t, server.Addr)
	b := start(t, proxy.URL(), publisher.Config{}, nil)
	sub, err := client(t, server.URL()).Subscribe(wait.Context(t), "cm")
	if err != nil {
		t.Fatal(err)
	}
	defer sub.Close()
	var last string
	for i := range 20 {
		if i%5 == 4 {
			proxy.CutAll()
		}
		id, err := b.Announce(wait.Context(t), "scored", evtlog.F("job", job))
		if err != nil {
			t.Fatal(err)
		}
		last = id.String()
	}
	heard, holes := 0, 0
	for before := ""; before != last; heard++ {
		payload, err := sub.Receive(wait.Context(t))
		if err != nil {
			t.Fatal(err)
		}
		a, err := wire.DecodeAnnouncement(payload)
		if err != nil || a.ID.String() <= before {
			t.Fatalf("%s after %s: %v", payload, before, err)
		}
		if a.Prev.String() != before {
			holes++
		}
		before = a.ID.String()
	}
	if missing := 20 - heard; missing > 0 && holes == 0 {
		t.Errorf("%d announcements are missing and no hole shows", missing)
	}
}
