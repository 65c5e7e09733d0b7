package runtime_test

import (
	"context"
	"errors"
	"io"
	goruntime "runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// startForPrograms returns a runtime with the stream q/s. The test checks the error of Stop itself.
func startForPrograms(t *testing.T, policy runtime.Supervision) *runtime.Runtime {
	t.Helper()
	rt, err := fixture.StartForTest(bounded(t), fixture.Process{
		Redis: runtime.Redis{URL: redistest.Start(t).URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}}, Supervision: policy,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	return rt
}

func mustGo(t *testing.T, rt *runtime.Runtime, name string, run func(context.Context) error) {
	t.Helper()
	if err := rt.Go(name, run); err != nil {
		t.Fatal(err)
	}
}

// program returns the component of a program. Its Path is "" if Health does not list it.
func program(rt *runtime.Runtime, name string) runtime.Component {
	for _, c := range rt.Health().Components {
		if c.Path == "program/"+name {
			return c
		}
	}
	return runtime.Component{}
}

func untilStop(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

var restartAtOnce = runtime.Supervision{Min: time.Microsecond, Max: time.Microsecond, MaxRestarts: 2, Within: time.Hour, Healthy: time.Hour}

func TestAProgramIsRestartedAfterAnErrorAPanicAndGoexit(t *testing.T) {
	t.Parallel()
	rt := startForPrograms(t, restartAtOnce)
	var contexts []context.Context
	running := make(chan struct{})
	mustGo(t, rt, "relay", func(ctx context.Context) error {
		contexts = append(contexts, ctx)
		switch len(contexts) {
		case 1, 2, 3: // errors use up no restarts
			return io.EOF
		case 4:
			panic("a bug")
		case 5:
			goruntime.Goexit()
		}
		close(running)
		return untilStop(ctx)
	})
	wait.Receive(t, "the sixth call", running)
	if c := program(rt, "relay"); c.State != notice.Ready || c.Restarts != 5 {
		t.Errorf("the program is %+v", c)
	}
	if i := slices.IndexFunc(contexts, func(ctx context.Context) bool { return ctx.Err() == nil }); i != 5 {
		t.Errorf("the first context that has not ended is that of call %d", i+1)
	}
	if err := rt.Stop(bounded(t)); err != nil {
		t.Error(err)
	}
}

func TestAProgramIsDegradedDuringItsPauseAndStopDoesNotWaitForThat(t *testing.T) {
	t.Parallel()
	rt := startForPrograms(t, runtime.Supervision{Min: 100_000 * time.Hour})
	mustGo(t, rt, "relay", func(context.Context) error { return io.EOF })
	wait.For(t, "the pause", func() bool { return program(rt, "relay").State == notice.Degraded })
	if c := program(rt, "relay"); !errors.Is(c.Err, io.EOF) || rt.Health().OK() {
		t.Errorf("the program is %+v", c)
	}
	if err := rt.Stop(bounded(t)); err != nil {
		t.Error(err)
	}
}

func TestAProgramThatAlwaysPanicsIsFailedAndTheRestContinues(t *testing.T) {
	t.Parallel()
	rt := startForPrograms(t, restartAtOnce)
	mustGo(t, rt, "bug", func(context.Context) error { panic("a bug") })
	wait.For(t, "the failure", func() bool { return rt.Health().State == notice.Failed })
	if c := program(rt, "bug"); c.State != notice.Failed || c.Restarts != 2 || !strings.Contains(c.Err.Error(), "a bug") {
		t.Errorf("the program is %+v", c)
	}
	if _, err := rt.Stream("q/s").Append(bounded(t), evtlog.F("n", "1")); err != nil {
		t.Error(err)
	}
	if _, rejected := errors.AsType[*evtlog.ConfigError](rt.Go("bug", untilStop)); !rejected {
		t.Error("a new program hides the failure")
	}
}

func TestAProgramThatIsDoneFreesItsNameAndNeverShowsAsStopped(t *testing.T) {
	t.Parallel()
	rt := startForPrograms(t, restartAtOnce)
	var calls atomic.Int64
	const rounds = 20
	for range rounds {
		ended := make(chan struct{})
		mustGo(t, rt, "once", func(ctx context.Context) error {
			calls.Add(1)
			context.AfterFunc(ctx, func() { close(ended) })
			return nil
		})
		if c := program(rt, "once"); c.Path != "" && c.State != notice.Ready {
			t.Errorf("the program is %+v", c)
		}
		wait.Receive(t, "the end of the context", ended)
		if c := program(rt, "once"); c.Path != "" {
			t.Fatalf("the program is still listed: %+v", c)
		}
	}
	if err := rt.Stop(bounded(t)); err != nil || calls.Load() != rounds {
		t.Errorf("%d calls; stop: %v", calls.Load(), err)
	}
}

func TestGoRejectsABadNameAndAStoppedRuntime(t *testing.T) {
	t.Parallel()
	rt := startForPrograms(t, restartAtOnce)
	mustGo(t, rt, "taken", untilStop)
	never := func(context.Context) error {
		t.Error("a rejected program runs")
		return nil
	}
	for _, err := range []error{rt.Go("", never), rt.Go("a/b", never), rt.Go("a\n", never), rt.Go("taken", never), rt.Go("nil", nil)} {
		if _, rejected := errors.AsType[*evtlog.ConfigError](err); !rejected {
			t.Errorf("%v; want a ConfigError", err)
		}
	}
	if err := rt.Stop(bounded(t)); err != nil {
		t.Error(err)
	}
	if err := rt.Go("late", never); !errors.Is(err, evtlog.ErrStopped) {
		t.Errorf("after Stop: %v", err)
	}
}

func TestProgramsStopFirstAndStopReturnsTheirErrors(t *testing.T) {
	t.Parallel()
	rt := startForPrograms(t, restartAtOnce)
	stream, handled := rt.Stream("q/s"), make(chan struct{}, 1)
	_, err := stream.Group("g").Consume(bounded(t), func(context.Context, evtlog.Delivery) error {
		handled <- struct{}{}
		return nil
	}, runtime.ConsumerConfig{})
	if err != nil {
		t.Fatal(err)
	}
	running := make(chan struct{})
	mustGo(t, rt, "farewell", func(ctx context.Context) error {
		close(running)
		<-ctx.Done()
		if _, err := stream.Append(context.WithoutCancel(ctx), evtlog.F("said", "goodbye")); err != nil {
			return err
		}
		<-handled
		return io.ErrUnexpectedEOF
	})
	wait.Receive(t, "the program", running)
	if err := rt.Stop(bounded(t)); !errors.Is(err, io.ErrUnexpectedEOF) || !strings.Contains(err.Error(), "program/farewell") {
		t.Errorf("stop: %v", err)
	}
}

func TestStopNamesAProgramThatIgnoresItsContext(t *testing.T) {
	t.Parallel()
	rt := startForPrograms(t, restartAtOnce)
	running, release := make(chan struct{}), make(chan struct{})
	defer close(release)
	mustGo(t, rt, "deaf", func(context.Context) error {
		close(running)
		<-release
		return nil
	})
	wait.Receive(t, "the program", running)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := rt.Stop(ctx); err == nil || !strings.Contains(err.Error(), "program/deaf") {
		t.Errorf("stop: %v", err)
	}
	wait.For(t, "the other components to stop", func() bool {
		return !slices.ContainsFunc(rt.Health().Components, func(c runtime.Component) bool { return c.State != notice.Stopped })
	})
}
