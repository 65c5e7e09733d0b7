package supervise_test

import (
	"context"
	"errors"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

var errBoom = errors.New("boom")

func TestObserverPanicDoesNotStopActors(t *testing.T) {
	s := supervise.NewSystem(supervise.Config{Policy: quick, Observer: func(notice.Notice) { panic("observer") }})
	err := s.Start(wait.Context(t), spec("b/c", serve))
	if err != nil {
		t.Fatal(err)
	}
	mustStop(t, s)
}

func TestHealthyPeriodResetsBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var j journal
		s := supervise.NewSystem(supervise.Config{Observer: j.observe, Rand: func() float64 { return 0.999 }})
		err := s.Start(wait.Context(t), spec("b/c", func(ctx context.Context, ready func()) error {
			ready()
			if err := supervise.Wait(ctx, 31*time.Second); err != nil {
				return nil
			}
			return errBoom
		}))
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Hour)
		restarts := j.restarts("b/c")
		if len(restarts) < 100 {
			t.Fatalf("%d restarts in an hour of failing every 31 s", len(restarts))
		}
		for _, r := range restarts {
			if r.Restarts != 1 || r.Delay >= supervise.DefaultMin {
				t.Fatalf("restart %+v; want each to count as the first", r)
			}
		}
		mustStop(t, s)
	})
}

func TestReportMovesBetweenReadyAndDegraded(t *testing.T) {
	var j journal
	s := supervise.NewSystem(supervise.Config{Observer: j.observe})
	step := make(chan error)
	err := s.Start(wait.Context(t), spec("b/c", func(ctx context.Context, ready func()) error {
		ready()
		ready()
		for err := range step {
			report(ctx, err)
		}
		<-ctx.Done()
		return nil
	}))
	if err != nil {
		t.Fatal(err)
	}
	for _, err := range []error{nil, errBoom, errBoom, nil, nil, errBoom} {
		step <- err
	}
	close(step)
	want := []notice.State{notice.Starting, notice.Ready, notice.Degraded, notice.Ready, notice.Degraded}
	wait.For(t, "the reports arrived", func() bool { return slices.Equal(j.states("b/c"), want) })
	mustStop(t, s)
}

func TestIncarnationsNeverOverlap(t *testing.T) {
	// The actor restarts 1,000 times, which must not leak goroutines.
	var running, most, runs atomic.Int32
	s := supervise.NewSystem(supervise.Config{Policy: supervise.Policy{Min: 1, Max: 1, MaxRestarts: 1 << 30}})
	defer mustStop(t, s)
	before := 0
	done := make(chan struct{})
	err := s.Start(wait.Context(t), spec("b/c", func(ctx context.Context, ready func()) error {
		most.Store(max(most.Load(), running.Add(1)))
		defer running.Add(-1)
		switch n := runs.Add(1); {
		case n == 10:
			before = runtime.NumGoroutine()
		case n == 1010:
			close(done)
			return serve(ctx, ready)
		case n%2 == 0:
			ready()
			panic("again")
		}
		return errBoom
	}))
	if err != nil {
		t.Fatal(err)
	}
	<-done
	if most.Load() != 1 {
		t.Errorf("%d incarnations at once", most.Load())
	}
	wait.For(t, "the goroutines are gone", func() bool { return runtime.NumGoroutine() <= before+3 })
}

func TestStopReturnsErrorOfStoppingActor(t *testing.T) {
	s := supervise.NewSystem(supervise.Config{})
	err := s.Start(wait.Context(t), spec("b/c", func(ctx context.Context, ready func()) error {
		ready()
		<-ctx.Done()
		if !errors.Is(context.Cause(ctx), evtlog.ErrStopped) {
			t.Errorf("the cause is %v", context.Cause(ctx))
		}
		return errBoom
	}))
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Stop(wait.Context(t)); !errors.Is(err, errBoom) || !strings.Contains(err.Error(), "b/c") {
		t.Errorf("got %v; want the error of b/c", err)
	}
}

func TestStartIsBoundedByItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := supervise.NewSystem(supervise.Config{})
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		ended := make(chan struct{})
		err := s.Start(ctx, spec("b/never", func(ctx context.Context, _ func()) error {
			defer close(ended)
			report(ctx, errBoom)
			<-ctx.Done()
			return nil
		}))
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, errBoom) || !strings.Contains(err.Error(), "b/never") {
			t.Errorf("got %v; want the deadline, the last error and the name", err)
		}
		mustStop(t, s)
		<-ended
	})
}

func TestProtoactorLogsAreSuppressed(t *testing.T) {
	var b lockedBuilder
	s := supervise.NewSystem(supervise.Config{Policy: quick, Logger: slog.New(slog.NewTextHandler(&b, nil))})
	left := 2
	if err := s.Start(wait.Context(t), spec("b/c", func(ctx context.Context, ready func()) error {
		left--
		if left >= 0 {
			return errBoom
		}
		return serve(ctx, ready)
	})); err != nil {
		t.Fatal(err)
	}
	mustStop(t, s)
	if got := b.String(); strings.Contains(got, "[ACTOR]") || strings.Contains(got, "actor system") || strings.Count(got, "restarting component") != 2 {
		t.Errorf("log:\n%s", got)
	}
}

type lockedBuilder struct {
	mu sync.Mutex
	b  strings.Builder
}

func (l *lockedBuilder) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuilder) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func TestTreeReportsQueueDepth(t *testing.T) {
	s := supervise.NewSystem(supervise.Config{})
	defer mustStop(t, s)
	c := spec("c", serve)
	c.Depth = func() int { return 42 }
	if err := s.Start(wait.Context(t), c); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the queue is seen", func() bool { n, _ := find(s, "c"); return n.Depth == 42 })
}

func TestErrorsSayWhatToDo(t *testing.T) {
	for want, err := range map[string]error{
		"b/c failed: boom": &supervise.FailedError{Component: "b/c", Err: errBoom},
		"b/c failed permanently after 3 restarts: boom":    &supervise.FailedError{Component: "b/c", Restarts: 3, Err: errBoom},
		"components did not stop in time (boom): b/c, b/a": &supervise.StopError{Components: []string{"b/c", "b/a"}, Err: errBoom},
		"panic: boom": &supervise.PanicError{Value: errBoom},
	} {
		if err.Error() != want || !errors.Is(err, errBoom) {
			t.Errorf("got %q, want %q", err, want)
		}
	}
	if supervise.Terminal(nil) != nil || supervise.IsTerminal(errBoom) {
		t.Error("only a marked error is terminal")
	}
}

func TestPanicRestartsActor(t *testing.T) {
	for name, fail := range map[string]func(ready func()){
		"before ready": func(func()) { panic("in Run") },
		"after ready":  func(ready func()) { ready(); panic(errBoom) },
		"Goexit":       func(func()) { runtime.Goexit() },
	} {
		t.Run(name, func(t *testing.T) {
			var j journal
			s := supervise.NewSystem(supervise.Config{Policy: quick, Observer: j.observe})
			defer mustStop(t, s)
			left := 3
			if err := s.Start(wait.Context(t), spec("c", func(ctx context.Context, ready func()) error {
				left--
				if left >= 0 {
					fail(ready)
				}
				return serve(ctx, ready)
			})); err != nil {
				t.Fatal(err)
			}
			wait.For(t, "three restarts", func() bool { return len(j.restarts("c")) == 3 })
			wait.For(t, "it is ready", func() bool { n, _ := find(s, "c"); return n.State == notice.Ready })
		})
	}
}

// A component that has used up its restarts is not started again. The others continue.
func TestFailedComponentDoesNotAffectOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var j journal
		s := supervise.NewSystem(supervise.Config{Observer: j.observe})
		fail := make(chan struct{})
		if err := s.Start(wait.Context(t), spec("good", serve), spec("done", func(context.Context, func()) error { return nil }),
			spec("bad", func(_ context.Context, ready func()) error {
				ready()
				<-fail
				panic(errBoom)
			})); err != nil {
			t.Fatal(err)
		}
		close(fail)
		time.Sleep(time.Minute)
		synctest.Wait()
		if got := len(j.restarts("bad")); got != supervise.DefaultMaxRestarts {
			t.Errorf("%d restarts, want %d", got, supervise.DefaultMaxRestarts)
		}
		for path, want := range map[string]notice.State{"good": notice.Ready, "done": notice.Stopped, "bad": notice.Failed} {
			if n, _ := find(s, path); n.State != want {
				t.Errorf("%s is %v, want %v", path, n.State, want)
			}
		}
		var failed *supervise.FailedError
		if n, _ := find(s, "bad"); !errors.As(n.Err, &failed) || failed.Component != "bad" || !errors.Is(n.Err, errBoom) {
			t.Errorf("the error is %v", n.Err)
		}
		mustStop(t, s)
	})
}

func TestTerminalErrorFailsStartWithoutRestart(t *testing.T) {
	var j journal
	s := supervise.NewSystem(supervise.Config{Observer: j.observe})
	defer mustStop(t, s)
	err := s.Start(wait.Context(t), spec("a", serve), spec("b", func(context.Context, func()) error { return supervise.Terminal(evtlog.ErrDenied) }))
	var failed *supervise.FailedError
	if !errors.As(err, &failed) || failed.Component != "b" || !errors.Is(err, evtlog.ErrDenied) || len(j.restarts("b")) != 0 {
		t.Fatalf("error %v after %d restarts; want a FailedError of b at once", err, len(j.restarts("b")))
	}
}

func TestStopDoesNotWaitForRestartBackoff(t *testing.T) {
	s := supervise.NewSystem(supervise.Config{Policy: supervise.Policy{Min: time.Hour, Max: time.Hour}, Rand: func() float64 { return 0.9 }})
	if err := s.Start(wait.Context(t), spec("c", func(_ context.Context, ready func()) error { ready(); return errBoom })); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "it pauses", func() bool { n, _ := find(s, "c"); return n.Restarts == 1 })
	mustStop(t, s)
}

// A component that ignores cancellation delays the shutdown only until its stage times out.
func TestStopNamesComponentsThatTimedOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := supervise.NewSystem(supervise.Config{})
		release := make(chan struct{})
		if err := s.Start(t.Context(), spec("a", serve)); err != nil {
			t.Fatal(err)
		}
		if err := s.Start(t.Context(), spec("deaf", func(_ context.Context, ready func()) error {
			ready()
			<-release
			return nil
		})); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
		defer cancel()
		begin := time.Now()
		var late *supervise.StopError
		if err := s.Stop(ctx); !errors.As(err, &late) || !slices.Equal(late.Components, []string{"deaf"}) {
			t.Errorf("got %v; want the component named", err)
		}
		if took := time.Since(begin); took != 3200*time.Millisecond {
			t.Errorf("the stop took %s of 4s, want a fifth less", took)
		}
		close(release)
	})
}

func TestStopCancelsWorkShortlyBeforeTimeout(t *testing.T) {
	for limit, want := range map[time.Duration]time.Duration{10 * time.Second: 7200 * time.Millisecond, 30 * time.Second: 24 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := supervise.NewSystem(supervise.Config{})
			if err := s.Start(t.Context(), spec("worker", func(ctx context.Context, ready func()) error {
				ready()
				<-ctx.Value(selfKey{}).(*supervise.Self).WorkContext().Done()
				return nil
			})); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			begin := time.Now()
			err := s.Stop(ctx)
			if took := time.Since(begin); err != nil || took != want {
				t.Errorf("a stop within %s took %s, %v; want %s", limit, took, err, want)
			}
		})
	}
}

func TestStopWithCancelledContextNamesRunningComponents(t *testing.T) {
	s := supervise.NewSystem(supervise.Config{})
	release := make(chan struct{})
	if err := s.Start(wait.Context(t), spec("a", serve), spec("slow", func(_ context.Context, ready func()) error {
		ready()
		<-release
		return nil
	})); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var late *supervise.StopError
	if err := s.Stop(ctx); !errors.As(err, &late) || !slices.Contains(late.Components, "slow") || !errors.Is(err, context.Canceled) {
		t.Errorf("got %v; want the component named", err)
	}
	close(release)
	mustStop(t, s)
}

// Also checks that a message survives a restart, and that Ask returns the actor's panic.
func TestStoppedSubtreeCanBeStartedAgain(t *testing.T) {
	type crash struct{ supervise.Request }
	type ping struct{ supervise.Request }
	child := supervise.Spec{Name: "child", New: func(self *supervise.Self) actor.Actor {
		self.Ready()
		return actor.ReceiveFunc(func(ctx actor.Context) {
			switch m := ctx.Message().(type) {
			case crash, *actor.Restarting:
				panic(errBoom)
			case ping:
				m.Reply(nil)
			}
		})
	}}
	s, ctx := supervise.NewSystem(supervise.Config{Policy: quick}), wait.Context(t)
	defer mustStop(t, s)
	for range 2 {
		parent, err := s.Root().Start(ctx, supervise.Spec{Name: "parent"})
		if err != nil {
			t.Fatal(err)
		}
		c, _ := parent[0].Start(ctx, child)
		if _, err := parent[0].Start(ctx, child); err == nil {
			t.Error("a second child of one name was started")
		}
		if first, second := supervise.Ask[crash](ctx, c[0]), supervise.Ask[ping](ctx, c[0]); !errors.Is(first, errBoom) || second != nil {
			t.Errorf("the replies are %v and %v", first, second)
		}
		if n, _ := find(s, "parent/child"); n.Restarts != 1 {
			t.Errorf("%+v", n)
		}
		if err := parent[0].Stop(ctx); err != nil || len(s.Tree()) > 0 || !errors.Is(supervise.Ask[ping](ctx, c[0]), evtlog.ErrStopped) {
			t.Errorf("after the stop: %v, %+v", err, s.Tree())
		}
	}
}
