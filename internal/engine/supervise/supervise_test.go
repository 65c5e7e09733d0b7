package supervise_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// quick is a policy for tests that run in real time.
var quick = supervise.Policy{Min: time.Microsecond, Max: 10 * time.Microsecond}

// journal is an observer that records all notices.
type journal struct {
	mu      sync.Mutex
	notices []notice.Notice
}

func (j *journal) observe(e notice.Notice) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.notices = append(j.notices, e)
}

// states returns the states that a component went through.
func (j *journal) states(component string) []notice.State {
	j.mu.Lock()
	defer j.mu.Unlock()
	var out []notice.State
	for _, e := range j.notices {
		if s, ok := e.(notice.StateChanged); ok && s.Component == component {
			out = append(out, s.State)
		}
	}
	return out
}

func (j *journal) restarts(component string) []notice.Restarted {
	j.mu.Lock()
	defer j.mu.Unlock()
	var out []notice.Restarted
	for _, e := range j.notices {
		if r, ok := e.(notice.Restarted); ok && r.Component == component {
			out = append(out, r)
		}
	}
	return out
}

func spec(name string, run func(ctx context.Context, ready func()) error) supervise.Spec {
	return supervise.Spec{Name: name, New: goroutine(run)}
}

type selfKey struct{}

func goroutine(run func(context.Context, func()) error) func(*supervise.Self) actor.Actor {
	type done struct{}
	return func(self *supervise.Self) actor.Actor {
		return actor.ReceiveFunc(func(ctx actor.Context) {
			switch ctx.Message().(type) {
			case *actor.Started:
				self.Go(func(ctx context.Context) error {
					err := run(context.WithValue(ctx, selfKey{}, self), self.Ready)
					if err == nil {
						self.Send(done{})
					}
					return err
				})
			case done:
				ctx.Stop(ctx.Self())
			}
		})
	}
}

func report(ctx context.Context, err error) { ctx.Value(selfKey{}).(*supervise.Self).Report(err) }

// serve is a component that is ready immediately and runs until its context ends.
func serve(ctx context.Context, ready func()) error {
	ready()
	<-ctx.Done()
	return ctx.Err()
}

func mustStop(t *testing.T, s *supervise.System) {
	t.Helper()
	if err := s.Stop(wait.Context(t)); err != nil {
		t.Errorf("stop: %v", err)
	}
}

func find(s *supervise.System, path string) (supervise.Node, bool) {
	for _, n := range s.Tree() {
		if n.Path == path {
			return n, true
		}
	}
	return supervise.Node{}, false
}

func TestComponentsStartConcurrentlyAndStopByStage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var log []string
		component := func(name string) supervise.Spec {
			return spec(name, func(ctx context.Context, ready func()) error {
				time.Sleep(time.Second)
				ready()
				<-ctx.Done()
				time.Sleep(time.Second)
				mu.Lock()
				defer mu.Unlock()
				log = append(log, name[:1])
				return nil
			})
		}
		s := supervise.NewSystem(supervise.Config{})
		begin := time.Now()
		for i, name := range []string{"a", "b", "c"} {
			one, two := component(name+"/1"), component(name+"/2")
			one.Stage, two.Stage = supervise.Stage(i), supervise.Stage(i)
			if err := s.Start(t.Context(), one, two); err != nil {
				t.Fatal(err)
			}
		}
		mustStop(t, s)
		if took := time.Since(begin); took != 6*time.Second {
			t.Errorf("three starts and stops of a second each took %s", took)
		}
		if got := strings.Join(log, ""); got != "ccbbaa" {
			t.Errorf("they ended in the order %s", got)
		}
		for _, n := range s.Tree() {
			if n.State != notice.Stopped {
				t.Errorf("%s is %v", n.Path, n.State)
			}
		}
	})
}

func TestAFailingComponentIsRestartedAndRecovers(t *testing.T) {
	var j journal
	s := supervise.NewSystem(supervise.Config{Policy: quick, Observer: j.observe})
	defer mustStop(t, s)
	fails := 3
	if err := s.Start(wait.Context(t), spec("b/c", func(ctx context.Context, ready func()) error {
		fails--
		if fails >= 0 {
			return errBoom
		}
		return serve(ctx, ready)
	})); err != nil {
		t.Fatal(err)
	}
	restarts := j.restarts("b/c")
	if len(restarts) != 3 || restarts[2].Restarts != 3 || !errors.Is(restarts[0].Reason, errBoom) {
		t.Errorf("restarts: %+v", restarts)
	}
	if got := j.states("b/c"); !slices.Equal(got, []notice.State{notice.Starting, notice.Degraded, notice.Ready}) {
		t.Errorf("states: %v", got)
	}
	if n, _ := find(s, "b/c"); n.Restarts != 3 || !errors.Is(n.Err, errBoom) {
		t.Errorf("node: %+v", n)
	}
}

func TestOnlyABlockedRecoveryIsAWarning(t *testing.T) {
	var j journal
	var log strings.Builder
	s := supervise.NewSystem(supervise.Config{Observer: j.observe, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	defer mustStop(t, s)
	blocked := &supervise.BlockedRecoveryError{Fault: errBoom}
	reported := make(chan struct{})
	if err := s.Start(wait.Context(t), spec("a", func(ctx context.Context, ready func()) error {
		ready()
		for _, err := range []error{evtlog.ErrRecovering, nil, evtlog.ErrRecovering, blocked, evtlog.ErrRecovering, blocked, nil} {
			report(ctx, err)
		}
		close(reported)
		<-ctx.Done()
		return ctx.Err()
	})); err != nil {
		t.Fatal(err)
	}
	wait.Receive(t, "the reports", reported)
	want := []notice.State{notice.Starting, notice.Ready, notice.Recovering, notice.Ready, notice.Recovering, notice.Ready}
	if got := j.states("a"); !slices.Equal(got, want) {
		t.Errorf("states: %v", got)
	}
	lines := strings.Split(strings.TrimSpace(log.String()), "\n")
	if len(lines) != 2 || !strings.Contains(lines[0], `WARN msg="component recovering"`) || !strings.Contains(lines[1], `INFO msg="component ready"`) {
		t.Errorf("want one line for the fault and one for its end:\n%s", &log)
	}
}
