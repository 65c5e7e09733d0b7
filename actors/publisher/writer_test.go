package publisher

import (
	"errors"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// waitForWriterSleep waits until the writer allows direct writes.
func waitForWriterSleep(t *testing.T, p *Publisher) {
	t.Helper()
	wait.For(t, "the writer sleeps", func() bool {
		p.queue.mu.Lock()
		defer p.queue.mu.Unlock()
		return p.queue.writerAsleep && p.queue.allowsDirect
	})
}

// isDirect reports whether the present flush is a direct write.
func isDirect() bool { return strings.Contains(string(debug.Stack()), "(*writer).writeDirectly") }

// A single caller writes its record directly. Whatever happens to that write, this caller and the
// next must receive the same results as from the writer goroutine.
func TestDirectWrite(t *testing.T) {
	t.Parallel()
	oom := &redislog.ServerError{Message: "OOM no room"}
	for name, c := range map[string]struct {
		rig    func(*fakeStream)
		commit func(_, _ evtid.ID, _ int)
		want   error
	}{
		"accepted":               {rig: func(*fakeStream) {}},
		"the reply takes time":   {rig: func(f *fakeStream) { f.slow = func() bool { return true } }},
		"rejected":               {rig: func(f *fakeStream) { f.reject = rejectOnce(oom) }, want: oom},
		"lost before the server": {rig: func(f *fakeStream) { f.onFlush = disconnectOnce(false) }},
		"lost after the server":  {rig: func(f *fakeStream) { f.onFlush = disconnectOnce(true) }},
		"a panic":                {rig: func(*fakeStream) {}, commit: panicsOnce()},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeStream{}
			var direct atomic.Int64
			p := newFakePublisher(t, f, Config{OnCommit: c.commit})
			run(t, p)
			waitForWriterSleep(t, p)
			c.rig(f)
			onFlush := f.onFlush
			f.onFlush = func() (error, bool) {
				if isDirect() {
					direct.Add(1)
				}
				if onFlush == nil {
					return nil, false
				}
				return onFlush()
			}
			if _, err := p.Append(t.Context(), evtlog.F("n", "1")); !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
			if n := direct.Load(); n != 1 {
				t.Errorf("%d flushes were sent by the caller, want 1", n)
			}
			if _, err := p.Append(t.Context(), evtlog.F("n", "2")); err != nil {
				t.Error(err)
			}
			want := 2
			if c.want != nil {
				want = 1
			}
			if got := f.all(); len(got) != want || got[want-1].Fields[0].Value != "2" {
				t.Errorf("the stream holds %v", got)
			}
		})
	}
}

func panicsOnce() func(_, _ evtid.ID, _ int) {
	var done atomic.Bool
	return func(_, _ evtid.ID, _ int) {
		if !done.Swap(true) {
			panic("in the hook")
		}
	}
}

func rejectOnce(err error) func(evtid.ID) error {
	var done bool
	return func(evtid.ID) error {
		if done {
			return nil
		}
		done = true
		return err
	}
}

func disconnectOnce(after bool) func() (error, bool) {
	var done atomic.Bool
	return func() (error, bool) {
		if done.Swap(true) {
			return nil, false
		}
		return errBroken, after
	}
}

// Appends that come during a direct write are queued behind it.
func TestOneDirectWriteAtATime(t *testing.T) {
	t.Parallel()
	writing, release := make(chan struct{}), make(chan struct{})
	var flushes atomic.Int64
	f := &fakeStream{onFlush: func() (error, bool) {
		if flushes.Add(1) == 1 {
			close(writing)
			<-release
		}
		return nil, false
	}}
	p := newFakePublisher(t, f, Config{})
	run(t, p)
	waitForWriterSleep(t, p)
	var wg sync.WaitGroup
	for _, n := range []string{"first", "second", "third"} {
		wg.Go(func() {
			if _, err := p.Append(t.Context(), evtlog.F("n", n)); err != nil {
				t.Errorf("%s: %v", n, err)
			}
		})
		if n == "first" {
			<-writing
			continue
		}
		wait.For(t, "it is queued", func() bool {
			queued, _, _ := p.queue.depth()
			return queued == map[string]int{"second": 1, "third": 2}[n]
		})
	}
	close(release)
	wg.Wait()
	for i, r := range f.all() {
		if want := []string{"first", "second", "third"}[i]; r.Fields[0].Value != want {
			t.Errorf("record %d is %s, want %s", i, r.Fields[0].Value, want)
		}
	}
	if n := flushes.Load(); n != 2 {
		t.Errorf("%d flushes, want 2: those who waited go together", n)
	}
}

func TestStopWaitsForDirectWrite(t *testing.T) {
	t.Parallel()
	writing, release := make(chan struct{}), make(chan struct{})
	f := &fakeStream{onFlush: func() (error, bool) { close(writing); <-release; return nil, false }}
	p := newFakePublisher(t, f, Config{})
	stop := run(t, p)
	waitForWriterSleep(t, p)
	told := make(chan error, 1)
	go func() { _, err := p.Append(t.Context(), evtlog.F("n", "1")); told <- err }()
	<-writing
	go stop()
	wait.For(t, "the queue is closed", func() bool {
		p.queue.mu.Lock()
		defer p.queue.mu.Unlock()
		return p.queue.closeErr != nil
	})
	if _, err := p.Append(t.Context(), evtlog.F("n", "2")); !errors.Is(err, evtlog.ErrStopped) {
		t.Errorf("the next one got %v", err)
	}
	close(release)
	if err := <-told; err != nil {
		t.Errorf("the direct write got %v", err)
	}
	stop()
	if n := len(f.all()); n != 1 {
		t.Errorf("%d records", n)
	}
}

func TestAllowsDirect(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(w *writer, cfg *Config)
		want   bool
	}{
		"after a lone record":   {func(w *writer, _ *Config) { w.largestFlush = 1 }, true},
		"after several records": {func(w *writer, _ *Config) { w.largestFlush = 2 }, false},
		"after a rejection":     {func(w *writer, _ *Config) { w.healthErr = errBroken }, false},
		"while others overtake": {func(w *writer, _ *Config) { w.ids.overtakes = 1 }, false},
	} {
		p := newFakePublisher(t, &fakeStream{}, Config{})
		c.change(&p.writer, &p.cfg)
		if got := p.writer.allowsDirect(); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

// The Redis clock is briefly off by an hour, just as the publisher reconnects. IDs must not follow
// the jump.
func TestIDsIgnoreBriefClockJump(t *testing.T) {
	t.Parallel()
	f := &fakeStream{}
	p := newFakePublisher(t, f, Config{})
	run(t, p)
	for i, ahead := range []time.Duration{0, time.Hour, 0, -time.Hour, 0} {
		f.ahead.Store(int64(ahead))
		f.withLock(func() { f.onFlush = disconnectOnce(false) })
		id, err := p.Append(t.Context(), evtlog.F("k", "v"))
		if off := time.Since(id.Time()).Abs(); err != nil || off > time.Minute {
			t.Errorf("append %d, %s off the clock: %v", i, off, err)
		}
	}
	if p.Stats().Reconnects != 5 {
		t.Errorf("%+v", p.Stats())
	}
}

func TestIDsFollowTheServersClock(t *testing.T) {
	t.Parallel()
	f := &fakeStream{}
	f.ahead.Store(int64(-3 * time.Hour))
	p := newFakePublisher(t, f, Config{})
	run(t, p)
	id, err := p.Append(t.Context(), evtlog.F("k", "v"))
	if off := f.now().Sub(id.Time()).Abs(); err != nil || off > time.Minute {
		t.Errorf("%s off the server's clock: %v", off, err)
	}
}
