// Package supervisetest tests the life cycle of a supervised component. It starts and stops the
// component in many orders, and checks that nothing is left running.
package supervisetest

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

const rounds = 10

// StressRunner runs the life-cycle tests as subtests. newSpec returns the Spec of
// a new, working component each time it is called; what it needs (a server, a
// pool) must be up and outlive the test. A component passes when it becomes
// ready, each stop ends in time and without an error, no incarnation outlives its stop
// or overlaps another, and no goroutine is left behind.
func StressRunner(t *testing.T, newSpec func() supervise.Spec) {
	t.Helper()
	for name, run := range map[string]func(*testing.T, *supervise.System, supervise.Spec){
		"start and stop":                start,
		"stop twice":                    stopTwice,
		"stop before start":             stopBeforeStart,
		"stop while starting":           stopWhileStarting,
		"give up waiting for the start": giveUpStart,
		"start again":                   startAgain,
	} {
		t.Run(name, func(t *testing.T) {
			defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
			for range rounds {
				var running atomic.Int32
				s := supervise.NewSystem(supervise.Config{})
				run(t, s, counted(t, newSpec(), &running))
				stop(t, s)
				if n := running.Load(); n != 0 {
					t.Errorf("%d incarnations have not returned after the stop", n)
				}
			}
		})
	}
}

// counted counts the incarnations that run.
func counted(t *testing.T, s supervise.Spec, running *atomic.Int32) supervise.Spec {
	incarnate := s.New
	s.New = func(self *supervise.Self) actor.Actor {
		if n := running.Add(1); n > 1 {
			t.Errorf("%d incarnations at once", n)
		}
		inner := incarnate(self)
		return actor.ReceiveFunc(func(ctx actor.Context) {
			inner.Receive(ctx)
			switch ctx.Message().(type) {
			case *actor.Restarting, *actor.Stopped:
				running.Add(-1)
			}
		})
	}
	return s
}

func start(t *testing.T, s *supervise.System, spec supervise.Spec) {
	if err := s.Start(wait.Context(t), spec); err != nil {
		t.Fatalf("start: %v", err)
	}
	if n := s.Tree()[0]; n.Restarts > 0 {
		t.Errorf("the start took %d restarts: %v", n.Restarts, n.Err)
	}
}

func stop(t *testing.T, s *supervise.System) {
	if err := s.Stop(wait.Context(t)); err != nil {
		t.Errorf("stop: %v", err)
	}
}

func stopTwice(t *testing.T, s *supervise.System, spec supervise.Spec) {
	start(t, s, spec)
	var stops sync.WaitGroup
	for range 4 {
		stops.Go(func() { stop(t, s) })
	}
	stops.Wait()
}

func stopBeforeStart(t *testing.T, s *supervise.System, spec supervise.Spec) {
	stop(t, s)
	if err := s.Start(wait.Context(t), spec); !errors.Is(err, evtlog.ErrStopped) || len(s.Tree()) > 0 {
		t.Errorf("a start after the stop: %v and %v, want ErrStopped and no actor", err, s.Tree())
	}
}

// moment returns a random short time, so that the stop meets each step of a start.
func moment() time.Duration { return time.Duration(rand.ExpFloat64() * float64(500*time.Microsecond)) }

func stopWhileStarting(t *testing.T, s *supervise.System, spec supervise.Spec) {
	ctx, started := wait.Context(t), make(chan error, 1)
	go func() { started <- s.Start(ctx, spec) }()
	_ = supervise.Wait(ctx, moment())
	stop(t, s)
	if err := <-started; err != nil && !errors.Is(err, evtlog.ErrStopped) {
		t.Errorf("the start that was cut short: %v, want ErrStopped", err)
	}
}

func giveUpStart(t *testing.T, s *supervise.System, spec supervise.Spec) {
	ctx, cancel := context.WithTimeout(t.Context(), moment())
	defer cancel()
	if err := s.Start(ctx, spec); err != nil && !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the start that was given up: %v, want its deadline", err)
	}
}

func startAgain(t *testing.T, s *supervise.System, spec supervise.Spec) {
	earlier := supervise.NewSystem(supervise.Config{})
	start(t, earlier, spec)
	stop(t, earlier)
	start(t, s, spec)
}
