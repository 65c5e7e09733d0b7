package runtime_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	goruntime "runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const job = "JOB0KHTOWnGLuC"

var testContext = wait.Context

func start(t *testing.T, cfg fixture.Process) *runtime.Runtime {
	t.Helper()
	rt, err := fixture.StartForTest(testContext(t), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := rt.Stop(context.Background()); err != nil {
			t.Errorf("stop: %v", err)
		}
	})
	return rt
}

func TestAnnouncePublishesAndStoresRecord(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}},
	})
	ctx := testContext(t)
	log := rt.Stream("q/s")
	events, err := rt.Subscribe(ctx, "q")
	if err != nil {
		t.Fatal(err)
	}
	var ids []evtid.ID
	for i := range 3 {
		id, err := log.Announce(ctx, "scored", evtlog.F("job", job), evtlog.F("n", fmt.Sprint(i)))
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	var got []evtlog.Announcement
	for a, err := range events {
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, a)
		if len(got) == 4 {
			break
		}
		if len(got) == 3 {
			// Publish only now, because Announce can return before its announcement is published.
			if _, err := rt.Publish(ctx, "q", evtlog.Announcement{Event: "over", Job: job}); err != nil {
				t.Fatal(err)
			}
		}
	}
	for i, a := range got[:3] {
		if a.ID != ids[i] || a.Event != "scored" || a.Job != job || a.Extra[0].Value != fmt.Sprint(i) {
			t.Errorf("announcement %d is %+v", i, a)
		}
		if i > 0 && a.Prev != ids[i-1] {
			t.Errorf("announcement %d says %s stood before it, it was %s", i, a.Prev, ids[i-1])
		}
	}
	if last := got[3]; last.Event != "over" || !last.ID.IsZero() {
		t.Errorf("the bare announcement is %+v", last)
	}
	i := 0
	for rec, err := range log.Read(ctx, evtlog.Window{}) {
		if err != nil {
			t.Fatal(err)
		}
		if event, _ := rec.Get("event"); rec.ID != ids[i] || event != "scored" {
			t.Errorf("record %d is %#v", i, rec)
		}
		i++
	}
	if i != 3 {
		t.Errorf("%d records are kept", i)
	}
}

func TestPublishRefusesABadJob(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}})
	_, err := rt.Publish(testContext(t), "q", evtlog.Announcement{Event: "e", Job: "nope"})
	if !errors.Is(err, evtid.ErrMalformed) || !strings.Contains(err.Error(), "set Job") {
		t.Errorf("error %v", err)
	}
}

func TestSubscriptionReconnects(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}})
	ctx := testContext(t)
	events, err := rt.Subscribe(ctx, "q")
	if err != nil {
		t.Fatal(err)
	}
	stop := make(chan struct{})
	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(stop)
	wg.Go(func() {
		for {
			select {
			case <-stop:
				return
			case <-time.After(5 * time.Millisecond):
				_, _ = rt.Publish(ctx, "q", evtlog.Announcement{Event: "tick", Job: job})
			}
		}
	})
	seen, lost := 0, 0
	for _, err := range events {
		var conn *redislog.ConnError
		switch {
		case errors.As(err, &conn):
			lost++
		case err != nil:
			t.Fatal(err)
		default:
			seen++
		}
		if seen == 1 && lost == 0 {
			srv.Do("CLIENT", "KILL", "TYPE", "pubsub")
		}
		if lost > 0 && seen > 3 {
			break
		}
	}
	if lost != 1 {
		t.Errorf("the lost connection was told %d times", lost)
	}
}

// TestDrainAndStop drains a pipeline in which a handler appends to a second
// stream, and stops it twice.
func TestDrainAndStop(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	store := archivetest.NewMemory()
	var feedLog *runtime.Stream
	attached := make(chan struct{})
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()},
		Streams: []runtime.StreamConfig{
			{Name: "q/work"},
			{Name: "q/feed", Retention: evtlog.KeepLast(5), Durability: runtime.Commit, Archive: store},
		},
		Consumers: []fixture.Consumer{{
			Stream: "q/work", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: func(ctx context.Context, d evtlog.Delivery) error {
				<-attached
				_, err := feedLog.Append(ctx, evtlog.F("work", d.ID.String()))
				return err
			},
		}},
	})
	ctx := testContext(t)
	work := rt.Stream("q/work")
	feedLog = rt.Stream("q/feed")
	for range 100 {
		if _, err := work.Append(ctx); err != nil {
			t.Fatal(err)
		}
	}
	impatient, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	if err := rt.Drain(impatient); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("drain with a handler that waits: %v", err)
	}
	close(attached)
	if err := rt.Drain(ctx); err != nil {
		t.Fatal(err)
	}
	if err := feedLog.ArchiveAndTrim(ctx); err != nil {
		t.Fatal(err)
	}
	info, err := feedLog.Admin().Info(ctx)
	if err != nil {
		t.Fatal(err)
	}
	w, err := feedLog.Admin().Watermark(ctx)
	if err != nil || info.Length != 5 || w != info.Last {
		t.Errorf("after ArchiveAndTrim %d records are in Redis and the archive reaches %s of %s (%v)", info.Length, w, info.Last, err)
	}
	read := 0
	for _, err := range feedLog.Read(ctx, evtlog.Window{}) {
		if err != nil {
			t.Fatal(err)
		}
		read++
	}
	if read != 100 {
		t.Errorf("%d of 100 facts are readable", read)
	}
	wait.For(t, "the consumer to count its acknowledgements", func() bool { return rt.Consumers()[0].Stats().Acked >= 100 })
	if s := rt.Consumers()[0].Stats(); s.Member != "m" || s.Acked != 100 {
		t.Errorf("the consumer's counters are %+v", s)
	}
	if h := rt.Health(); !h.OK() || len(h.Components) == 0 {
		t.Errorf("health %+v", h)
	}
	for range 2 {
		if err := rt.Stop(ctx); err != nil {
			t.Errorf("stop: %v", err)
		}
	}
	if _, err := work.Append(ctx); !errors.Is(err, evtlog.ErrStopped) {
		t.Errorf("append after stop: %v", err)
	}
}

func TestCancelReachesTheHandler(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	why := errors.New("no longer wanted")
	running := make(chan evtid.ID, 1)
	ended := make(chan error, 1)
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}},
		Consumers: []fixture.Consumer{{
			Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: func(ctx context.Context, d evtlog.Delivery) error {
				running <- d.ID
				<-ctx.Done()
				ended <- context.Cause(ctx)
				return nil
			},
		}},
	})
	log := rt.Stream("q/s")
	if _, err := log.Append(testContext(t)); err != nil {
		t.Fatal(err)
	}
	id := <-running
	if rt.Consumers()[0].Cancel(evtid.Max, why) {
		t.Error("a delivery that does not run was cancelled")
	}
	if !rt.Consumers()[0].Cancel(id, why) {
		t.Error("the running delivery was not found")
	}
	if cause := <-ended; !errors.Is(cause, why) {
		t.Errorf("the cause is %v", cause)
	}
}

// Redis is killed and restarted. No component may report the same state twice in a row.
func TestEachChangeIsReportedOnce(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	var mu sync.Mutex
	changes := map[string][]notice.State{}
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}},
		Consumers: []fixture.Consumer{{
			Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: func(context.Context, evtlog.Delivery) error { return nil },
		}},
		Observer: func(e notice.Notice) {
			if c, ok := e.(notice.StateChanged); ok {
				mu.Lock()
				defer mu.Unlock()
				changes[c.Component] = append(changes[c.Component], c.State)
			}
		},
	})
	state := func(want notice.State) func() bool {
		return func() bool { return rt.Health().State == want }
	}
	wait.For(t, "ready", state(notice.Ready))
	srv.Kill()
	wait.For(t, "degraded", state(notice.Degraded))
	srv.Restart()
	wait.For(t, "ready again", state(notice.Ready))
	mu.Lock()
	defer mu.Unlock()
	for component, states := range changes {
		for i := 1; i < len(states); i++ {
			if states[i] == states[i-1] {
				t.Errorf("%s was reported as %v", component, states)
			}
		}
	}
}

func TestTwoRuntimesInOneProcess(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	for _, name := range []string{"a", "b"} {
		rt := start(t, fixture.Process{
			Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: evtlog.StreamName("q" + "/" + name)}},
		})
		log := rt.Stream(evtlog.StreamName("q" + "/" + name))
		if _, err := log.Append(testContext(t)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestNoAppendTakesASecondEventOrKey(t *testing.T) {
	t.Parallel()
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: redistest.Start(t).URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}},
	})
	ctx, log := testContext(t), rt.Stream("q/s")
	for _, fields := range [][]evtlog.Field{
		{evtlog.F("data", "1"), evtlog.F("data", "2")},
		{evtlog.F("key", "ada"), evtlog.F("key", "bob")},
	} {
		errs := map[string]error{}
		_, errs["Append"] = log.Append(ctx, fields...)
		_, errs["Append to a key"] = log.Key("ada").Append(ctx, fields...)
		_, errs["AppendBatch"] = log.AppendBatch(ctx, nil, fields)
		_, _, errs["AppendAtomic"] = log.AppendAtomic(ctx, evtlog.Precondition{}, nil, fields)
		_, errs["Announce"] = log.Announce(ctx, "paid", fields...)
		for method, err := range errs {
			if !errors.Is(err, evtlog.ErrBadField) {
				t.Errorf("%s of %q: %v", method, fields, err)
			}
		}
	}
	if info, err := log.Admin().Info(ctx); err != nil || info.Length != 0 {
		t.Errorf("%d records were written, %v", info.Length, err)
	}
}

// startForTasks returns a runtime with the stream q/s. The test checks the error of Stop itself.
func startForTasks(t *testing.T, policy supervise.Policy) *runtime.Runtime {
	t.Helper()
	rt, err := fixture.StartForTest(testContext(t), fixture.Process{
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

// taskComponent returns the component of a supervised task, or the zero value if Health does not
// list it.
func taskComponent(rt *runtime.Runtime, name string) runtime.Component {
	for _, c := range rt.Health().Components {
		if c.Path == "task/"+name {
			return c
		}
	}
	return runtime.Component{}
}

func untilStop(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

var restartImmediately = supervise.Policy{Min: time.Microsecond, Max: time.Microsecond, MaxRestarts: 2, Within: time.Hour, Healthy: time.Hour}

func TestTaskIsRestartedAfterAnErrorAPanicAndGoexit(t *testing.T) {
	t.Parallel()
	rt := startForTasks(t, restartImmediately)
	var contexts []context.Context
	running := make(chan struct{})
	mustGo(t, rt, "relay", func(ctx context.Context) error {
		contexts = append(contexts, ctx)
		switch len(contexts) {
		case 1, 2, 3: // errors do not count towards MaxRestarts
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
	if c := taskComponent(rt, "relay"); c.State != notice.Ready || c.Restarts != 5 {
		t.Errorf("the program is %+v", c)
	}
	if i := slices.IndexFunc(contexts, func(ctx context.Context) bool { return ctx.Err() == nil }); i != 5 {
		t.Errorf("the first context that has not ended is that of call %d", i+1)
	}
	if err := rt.Stop(testContext(t)); err != nil {
		t.Error(err)
	}
}

func TestTaskInBackoffIsDegradedAndDoesNotDelayStop(t *testing.T) {
	t.Parallel()
	rt := startForTasks(t, supervise.Policy{Min: 100_000 * time.Hour})
	mustGo(t, rt, "relay", func(context.Context) error { return io.EOF })
	wait.For(t, "the pause", func() bool { return taskComponent(rt, "relay").State == notice.Degraded })
	if c := taskComponent(rt, "relay"); !errors.Is(c.Err, io.EOF) || rt.Health().OK() {
		t.Errorf("the program is %+v", c)
	}
	if err := rt.Stop(testContext(t)); err != nil {
		t.Error(err)
	}
}

func TestTaskThatAlwaysPanicsIsFailedAndTheRestContinues(t *testing.T) {
	t.Parallel()
	rt := startForTasks(t, restartImmediately)
	mustGo(t, rt, "bug", func(context.Context) error { panic("a bug") })
	wait.For(t, "the failure", func() bool { return rt.Health().State == notice.Failed })
	if c := taskComponent(rt, "bug"); c.State != notice.Failed || c.Restarts != 2 || !strings.Contains(c.Err.Error(), "a bug") {
		t.Errorf("the program is %+v", c)
	}
	if _, err := rt.Stream("q/s").Append(testContext(t), evtlog.F("n", "1")); err != nil {
		t.Error(err)
	}
	if _, rejected := errors.AsType[*evtlog.ConfigError](rt.Go("bug", untilStop)); !rejected {
		t.Error("a new program hides the failure")
	}
}

func TestHealthIsNeverStoppedWhileTasksStartAndFinish(t *testing.T) {
	t.Parallel()
	rt := startForTasks(t, restartImmediately)
	var finished atomic.Bool
	var observer sync.WaitGroup
	defer observer.Wait()
	defer finished.Store(true)
	observer.Go(func() {
		for !finished.Load() {
			if health := rt.Health(); health.State == notice.Stopped {
				t.Errorf("the running runtime is reported as stopped: %+v", health.Components)
				return
			}
		}
	})
	for i := range 500 {
		mustGo(t, rt, fmt.Sprint("task", i), func(context.Context) error { return nil })
	}
}

func TestTaskThatIsDoneFreesItsNameAndNeverShowsAsStopped(t *testing.T) {
	t.Parallel()
	rt := startForTasks(t, restartImmediately)
	var calls atomic.Int64
	const rounds = 20
	for range rounds {
		ended := make(chan struct{})
		mustGo(t, rt, "once", func(ctx context.Context) error {
			calls.Add(1)
			context.AfterFunc(ctx, func() { close(ended) })
			return nil
		})
		if c := taskComponent(rt, "once"); c.Path != "" && c.State != notice.Ready {
			t.Errorf("the program is %+v", c)
		}
		wait.Receive(t, "the end of the context", ended)
		if c := taskComponent(rt, "once"); c.Path != "" {
			t.Fatalf("the program is still listed: %+v", c)
		}
	}
	if err := rt.Stop(testContext(t)); err != nil || calls.Load() != rounds {
		t.Errorf("%d calls; stop: %v", calls.Load(), err)
	}
}

func TestGoRejectsABadNameAndAStoppedRuntime(t *testing.T) {
	t.Parallel()
	rt := startForTasks(t, restartImmediately)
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
	if err := rt.Stop(testContext(t)); err != nil {
		t.Error(err)
	}
	if err := rt.Go("late", never); !errors.Is(err, evtlog.ErrStopped) {
		t.Errorf("after Stop: %v", err)
	}
}

func TestTasksStopFirstAndStopReturnsTheirErrors(t *testing.T) {
	t.Parallel()
	rt := startForTasks(t, restartImmediately)
	stream, handled := rt.Stream("q/s"), make(chan struct{}, 1)
	_, err := stream.Group("g").Consume(testContext(t), func(context.Context, evtlog.Delivery) error {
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
	if err := rt.Stop(testContext(t)); !errors.Is(err, io.ErrUnexpectedEOF) || !strings.Contains(err.Error(), "task/farewell") {
		t.Errorf("stop: %v", err)
	}
}

func TestStopNamesATaskThatIgnoresItsContext(t *testing.T) {
	t.Parallel()
	rt := startForTasks(t, restartImmediately)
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
	if err := rt.Stop(ctx); err == nil || !strings.Contains(err.Error(), "task/deaf") {
		t.Errorf("stop: %v", err)
	}
	wait.For(t, "the other components to stop", func() bool {
		return !slices.ContainsFunc(rt.Health().Components, func(c runtime.Component) bool { return c.State != notice.Stopped })
	})
}

// defaultLog delivers one record to handler. It returns the output of the default logger, and the
// error of a Drain whose context is already cancelled.
func defaultLog(t *testing.T, handler evtlog.Handler) (string, error) {
	t.Helper()
	var out strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&out)
	rt := start(t, fixture.Process{
		Redis:     runtime.Redis{URL: redistest.Start(t, "--appendonly", "yes").URL()},
		Streams:   []runtime.StreamConfig{{Name: "q/s", Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000)}},
		Consumers: []fixture.Consumer{{Stream: "q/s", Group: "g", Handler: handler}},
	})
	_, err := rt.Stream("q/s").Append(t.Context(), evtlog.F("n", "1"))
	wait.For(t, "the handler has returned", func() bool { return rt.Consumers()[0].Stats().HandlerTime > 0 })
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	drainErr := rt.Drain(ended)
	if err := errors.Join(err, rt.Stop(testContext(t))); err != nil {
		t.Fatal(err)
	}
	return out.String(), drainErr
}

func TestHealthyRuntimeLogsNothing(t *testing.T) {
	if out, _ := defaultLog(t, func(context.Context, evtlog.Delivery) error { return nil }); out != "" {
		t.Errorf("logged:\n%s", out)
	}
}

func TestPanicOfAHandlerIsLoggedByDefault(t *testing.T) {
	out, err := defaultLog(t, func(context.Context, evtlog.Delivery) error { panic("no such customer") })
	if !strings.Contains(out, "no such customer") || !strings.Contains(out, "runtime_test.go") {
		t.Errorf("the log lacks the panic or its stack:\n%s", out)
	}
	if err == nil || !strings.Contains(err.Error(), "no such customer") {
		t.Errorf("Drain = %v, want the panic", err)
	}
}

func TestConsumeGivesUpWhileAnotherWaitsForRedis(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: testStream}}})
	srv.Kill()
	errs, before := make(chan error, 2), len(rt.Health().Components)
	consume := func(ctx context.Context) {
		_, err := rt.Stream(testStream).Group("g").Consume(ctx, new(recorder).handle, runtime.ConsumerConfig{})
		errs <- err
	}
	go consume(t.Context())
	wait.For(t, "the first call waits", func() bool { return len(rt.Health().Components) > before })
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	go consume(ended)
	if err := wait.Receive(t, "the second call", errs); !errors.Is(err, context.Canceled) {
		t.Errorf("Consume = %v", err)
	}
}

func TestPanicOfOneObserverHidesNothingFromOthers(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, runtime.Config{Observer: func(notice.Notice) { panic("observer") }})
	var seen atomic.Bool
	rt.Observe(func(notice.Notice) { seen.Store(len(rt.Health().Components) > 0) })
	evtlogtest.Open(t, rt, runtime.StreamConfig{Name: testStream})
	if !seen.Load() {
		t.Error("the second observer got no event")
	}
}

func TestHealthRecoversWhileGroupStillLags(t *testing.T) {
	t.Parallel()
	srv, store, _ := writeAndStop(t, 20)
	member := evtlogtest.Consume(t, readOnly(t, srv, nil).Group("g"), new(recorder).handle, runtime.ConsumerConfig{})
	if err := member.Stop(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
	store.SetHook(func(context.Context, archivetest.Step) error { return errors.New("unavailable") })
	var degraded atomic.Bool
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: testStream, Archive: store, Durability: runtime.Commit}},
		Observer: func(e notice.Notice) {
			if s, ok := e.(notice.StateChanged); ok && s.Component == "stream/q/s/catchup" && s.State == notice.Degraded {
				degraded.Store(true)
			}
		},
	})
	wait.For(t, "the outage is reported", degraded.Load)
	store.SetHook(nil)
	wait.For(t, "all are ready", func() bool { return rt.Health().OK() })
}
