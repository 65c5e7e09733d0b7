package entity_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	goruntime "runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

func oneProcess(t *testing.T, cfg config) *process {
	t.Helper()
	return startProcess(t, redistest.Start(t).URL(), runtime.StreamConfig{}, cfg)
}

func twoProcesses(t *testing.T, stream runtime.StreamConfig, cfg config) (srv *redistest.Server, a, b *process) {
	t.Helper()
	srv = redistest.Start(t)
	return srv, startProcess(t, srv.URL(), stream, cfg), startProcess(t, srv.URL(), stream, cfg)
}

func TestDoWritesNumberedRecords(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	if a, last, err := p.State(t.Context(), "ada"); a != (account{}) || !last.IsZero() || err != nil {
		t.Fatalf("a new key has %v, %s, %v", a, last, err)
	}
	p.do("bob", deposit(1))
	r, err := p.Do(t.Context(), "ada", emit(deposited{5}, withdrawn{2}))
	if err != nil || !slices.Equal(r.Events, []event{deposited{5}, withdrawn{2}}) {
		t.Fatal(r.Events, err)
	}
	record := evtlogtest.Records(t, p.stream)[2]
	want := []evtlog.Field{evtlog.F("key", "ada"), evtlog.F("seq", "2"), evtlog.F("type", "withdrawn"), evtlog.F("data", `{"Amount":2}`)}
	if !slices.Equal(record.Fields, want) {
		t.Errorf("the last record is %#v", record)
	}
	if a, last, err := p.State(t.Context(), "ada"); a != (account{3, 2}) || last != record.ID || err != nil {
		t.Errorf("the key has %v, %s, %v", a, last, err)
	}
}

func TestFailedCallDoesNotAffectOtherCalls(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	_, release := p.hold(t.Context(), "ada", deposit(1))
	bad := []struct {
		decide
		want string
	}{
		{withdraw(100), "no funds"},
		{emit(deposited{1}, "no event"), evtlog.ErrUnknownType.Error()},
		{emit(slices.Repeat([]event{deposited{1}}, 501)...), "501 events"},
		{func(account) ([]event, error) { panic("of decide") }, "panic: of decide"},
		{emit(deposited{1}, poison{}), "panic: poison"},
		{func(account) ([]event, error) { return []event{deposited{1}}, errNoFunds }, "no funds"},
	}
	var failed, good []<-chan error
	for _, c := range bad {
		good = append(good, p.start(t.Context(), "ada", deposit(1)))
		failed = append(failed, p.start(t.Context(), "ada", c.decide))
		p.waitForDepth(1 + len(good) + len(failed))
	}
	release()
	for i, c := range bad {
		check(t, wait.Receive(t, "a good call", good[i]))
		if err := wait.Receive(t, "a bad call", failed[i]); err == nil || !strings.Contains(err.Error(), c.want) || isUncertain(err) {
			t.Errorf("the error is %v, want %s", err, c.want)
		}
	}
	before := p.applied.Load()
	p.wantBalance("ada", 7)
	if rebuilt := p.applied.Load() - before; rebuilt != 7 || p.stateFromLog("ada") != (account{7, 7}) {
		t.Errorf("the restart has applied %d events, and the log gives %v", rebuilt, p.stateFromLog("ada"))
	}
	if line := p.health(); len(line) != 1 || line[0].State != notice.Ready {
		t.Errorf("health has %+v", line)
	}
}

// Application tests can trigger Goexit by calling t.Fatal in a command.
func TestKeyRemainsUsableAfterGoexitInCommand(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	p.do("ada", deposit(1))
	_, err := p.Do(wait.Context(t), "ada", func(account) ([]event, error) {
		goruntime.Goexit()
		return nil, nil
	})
	if err == nil || !strings.Contains(err.Error(), "Goexit") || isUncertain(err) {
		t.Fatalf("the error is %v", err)
	}
	p.do("ada", deposit(1))
	p.wantBalance("ada", 2)
	check(t, p.rt.Stop(wait.Context(t)))
}

func TestWaitingCallsShareAppends(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	first, release := p.hold(t.Context(), "ada", deposit(1))
	results := []<-chan error{first}
	for range 1000 {
		results = append(results, p.start(t.Context(), "ada", deposit(1)))
	}
	p.waitForDepth(1001)
	_, err := p.Do(t.Context(), "ada", deposit(1))
	wantError(t, err, evtlog.ErrOverloaded)
	before := p.stream.Admin().Stats().Flushes
	release()
	for _, result := range results {
		check(t, wait.Receive(t, "a call", result))
	}
	if flushes := p.stream.Admin().Stats().Flushes - before; flushes > 10 || p.stateFromLog("ada").Balance != 1001 {
		t.Errorf("%d flushes have written %v", flushes, p.stateFromLog("ada"))
	}
	p.waitForDepth(0)
}

func TestMaxActiveEvictsLeastRecentlyUsed(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{MaxActive: 2})
	for _, key := range []string{"a", "b", "a", "c"} {
		p.do(key, deposit(1))
	}
	p.wantBalance("a", 2)
	p.wantBalance("b", 1)
	first, releaseFirst := p.hold(t.Context(), "a", deposit(1))
	second, releaseSecond := p.hold(t.Context(), "b", deposit(1))
	wantError(t, p.stateError("c"), evtlog.ErrOverloaded)
	releaseFirst()
	releaseSecond()
	check(t, errors.Join(<-first, <-second))
	if n := p.applied.Load(); n != 7 {
		t.Errorf("Apply was called %d times, want 6 and one rebuild of b", n)
	}
}

func TestIdleEntityIsEvicted(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{Idle: time.Nanosecond})
	p.do("ada", deposit(1))
	wait.For(t, "a rebuild", func() bool {
		p.wantBalance("ada", 1)
		return p.applied.Load() > 1
	})
}

func TestTwoProcessesNeverOverdrawAnAccount(t *testing.T) {
	t.Parallel()
	_, a, b := twoProcesses(t, runtime.StreamConfig{}, config{Idle: time.Nanosecond, MaxActive: 3})
	var balances [3]atomic.Int64
	var callers sync.WaitGroup
	for caller := range 12 {
		callers.Go(func() {
			p := []*process{a, b}[caller%2]
			for i := range 30 {
				key, amount := i%3, []int{2, -3}[(i+caller/2)%2]
				d := deposit(amount)
				if amount < 0 {
					d = withdraw(-amount)
				}
				if i == caller {
					d = emit(poison{})
				}
				_, err := p.Do(t.Context(), fmt.Sprint(key), d)
				if err == nil {
					balances[key].Add(int64(amount))
				} else if i != caller && !errors.Is(err, errNoFunds) {
					t.Error(err)
				}
			}
		})
	}
	callers.Wait()
	for i := range balances {
		key, want := fmt.Sprint(i), int(balances[i].Load())
		a.wantBalance(key, want)
		b.wantBalance(key, want)
		if got := a.stateFromLog(key); got.Balance != want {
			t.Errorf("the log gives %v, want %d", got, want)
		}
	}
}

func TestResultsAreNeverBasedOnStaleState(t *testing.T) {
	t.Parallel()
	_, a, b := twoProcesses(t, runtime.StreamConfig{}, config{})
	a.wantBalance("ada", 0)
	b.do("ada", deposit(5))
	a.do("ada", withdraw(5)) // the stale state would reject this command
	b.wantBalance("ada", 0)  // the stale state would return 5
	b.do("ada", deposit(1))
	a.wantWritten("ada", "r", withdraw(1))
	_, err := b.Do(t.Context(), "ada", withdraw(1)) // the stale state would accept this command
	wantError(t, err, errNoFunds)
	b.do("ada", deposit(2))
	a.do("ada", func(a account) ([]event, error) { return []event{deposited{4 / a.Balance}}, nil }) // the stale state would cause a panic
	b.wantBalance("ada", 4)
}

func TestDecideAndCallersGetCopies(t *testing.T) {
	t.Parallel()
	type players map[string][]int
	type scored struct{ Points []int }
	rt := evtlogtest.Start(t, runtime.Config{})
	games, err := entity.Start(t.Context(), evtlogtest.Open(t, rt, runtime.StreamConfig{Name: streamName}), entity.Config[players, scored]{
		Apply: func(p *players, e scored) { *p = players{"ada": e.Points} },
	})
	check(t, err)
	r, err := games.Do(t.Context(), "g", func(players) ([]scored, error) { return []scored{{[]int{1}}}, nil })
	check(t, err)
	r.Events[0].Points[0] = 2
	_, err = games.Do(t.Context(), "g", func(p players) ([]scored, error) {
		p["ada"][0] = 3
		return nil, errNoFunds
	})
	wantError(t, err, errNoFunds)
	for range 2 {
		p, _, err := games.State(t.Context(), "g")
		if err != nil || !maps.EqualFunc(p, players{"ada": {1}}, slices.Equal) {
			t.Fatal(p, err)
		}
		p["ada"][0] = 4
	}
}

func TestApplyReceivesEventAfterJSONRoundTrip(t *testing.T) {
	t.Parallel()
	type partly struct {
		Stored  int
		Dropped int `json:"-"`
	}
	rt := evtlogtest.Start(t, runtime.Config{})
	sums, err := entity.Start(t.Context(), evtlogtest.Open(t, rt, runtime.StreamConfig{Name: streamName}), entity.Config[int, partly]{
		Apply: func(sum *int, e partly) { *sum += e.Stored + e.Dropped },
	})
	check(t, err)
	_, err = sums.Do(t.Context(), "k", func(int) ([]partly, error) { return []partly{{1, 2}}, nil })
	check(t, err)
	if sum, _, err := sums.State(t.Context(), "k"); sum != 1 || err != nil {
		t.Error(sum, err)
	}
}

func TestCallCancelledBeforeAppendWritesNothing(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	ctx, leave := context.WithCancel(t.Context())
	deciding, release := p.hold(ctx, "ada", deposit(10))
	waiting := p.start(ctx, "ada", deposit(100))
	staying := p.start(t.Context(), "ada", deposit(1))
	p.waitForDepth(3)
	leave()
	for _, result := range []<-chan error{deciding, waiting} {
		if err := wait.Receive(t, "a call", result); !errors.Is(err, context.Canceled) || isUncertain(err) {
			t.Errorf("the error is %v", err)
		}
	}
	release()
	check(t, wait.Receive(t, "the call that stays", staying))
	p.wantBalance("ada", 1)
}

func TestStopUnderLoadLeavesNoCallUncertain(t *testing.T) {
	t.Parallel()
	for name, durability := range map[string]runtime.Durability{"Batch": runtime.Batch(10_000), "Commit": runtime.Commit} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, p, other := twoProcesses(t, runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: durability}, config{})
			var written [4]atomic.Int64
			var callers sync.WaitGroup
			for i := range 16 {
				callers.Go(func() {
					_, err := p.Do(t.Context(), fmt.Sprint(i%4), deposit(1))
					for ; err == nil; _, err = p.Do(t.Context(), fmt.Sprint(i%4), deposit(1)) {
						written[i%4].Add(1)
					}
					if !errors.Is(err, evtlog.ErrStopped) || isUncertain(err) {
						t.Error(err)
					}
				})
			}
			wait.For(t, "load", func() bool { return written[0].Load() > 20 })
			check(t, p.rt.Stop(wait.Context(t)))
			callers.Wait()
			for i := range written {
				other.wantBalance(fmt.Sprint(i), int(written[i].Load()))
			}
		})
	}
}

func TestStopEndsACallThatWaitsForRedis(t *testing.T) {
	t.Parallel()
	proxy := faultproxy.Start(t, redistest.Start(t).Addr)
	p := startProcess(t, proxy.URL(), runtime.StreamConfig{}, config{})
	held, _ := holdReplyOfAppend(t, proxy)
	writing := p.start(t.Context(), "ada", deposit(1))
	wait.Receive(t, "the append", held)
	waiting := p.start(t.Context(), "ada", deposit(1))
	p.waitForDepth(2)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	p.rt.Stop(ended)
	if err := wait.Receive(t, "the call in flight", writing); !isUncertain(err) {
		t.Errorf("the call in flight returns %v", err)
	}
	if err := wait.Receive(t, "the waiting call", waiting); err == nil || isUncertain(err) {
		t.Errorf("the waiting call returns %v", err)
	}
}

func TestCallsOutliveARestartOfTheRouter(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	p.do("idle", deposit(1))
	first, release := p.hold(t.Context(), "ada", deposit(1))
	second := p.start(t.Context(), "ada", deposit(1))
	p.waitForDepth(2)
	p.RestartRouter()
	wait.For(t, "the failure", func() bool { return p.health()[0].Restarts == 1 })
	other := p.start(t.Context(), "bob", deposit(1))
	release()
	for _, result := range []<-chan error{first, second, other} {
		check(t, wait.Receive(t, "a call", result))
	}
	wait.For(t, "the restart", func() bool { return p.health()[0].State == notice.Ready })
	p.wantBalance("ada", 2)
	p.wantBalance("idle", 1)
}

func TestTasksAndHandlersCanCallDuringShutdown(t *testing.T) {
	t.Parallel()
	_, p, other := twoProcesses(t, runtime.StreamConfig{}, config{})
	p.do("ada", deposit(1))
	var stopping sync.WaitGroup
	stopping.Add(2)
	lastCall := func(ctx context.Context) error {
		_, err := p.Do(context.WithoutCancel(ctx), "bob", deposit(1))
		return err
	}
	programEnded := make(chan struct{})
	check(t, p.rt.Go("payday", func(ctx context.Context) error {
		defer close(programEnded)
		stopping.Done()
		<-ctx.Done()
		return lastCall(ctx)
	}))
	evtlogtest.Consume(t, p.stream.Group("g"), func(ctx context.Context, d evtlog.Delivery) error {
		if d.Key() != "ada" {
			return nil
		}
		stopping.Done()
		<-programEnded
		return lastCall(ctx)
	}, runtime.ConsumerConfig{})
	stopping.Wait()
	check(t, p.rt.Stop(wait.Context(t)))
	other.wantBalance("bob", 2)
}

func TestEntitiesEndWithTheirStream(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	for _, step := range []struct {
		end  func(*runtime.Stream, context.Context) error
		left int
	}{{(*runtime.Stream).Close, 1}, {(*runtime.Stream).Delete, 0}} {
		p.do("ada", deposit(1))
		check(t, step.end(p.stream, wait.Context(t)))
		wantError(t, p.stateError("ada"), evtlog.ErrStopped)
		if lines := p.health(); len(lines) > 0 {
			t.Errorf("health has %v", lines)
		}
		p = startEntities(t, p.rt, evtlogtest.Open(t, p.rt, runtime.StreamConfig{Name: streamName}), config{})
		p.wantBalance("ada", step.left)
	}
}

func startError[S any](stream *runtime.Stream, cfg entity.Config[S, int]) error {
	cfg.Apply = func(*S, int) {}
	_, err := entity.Start(context.Background(), stream, cfg)
	return err
}

func TestBadInputIsRejected(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	readOnly := evtlogtest.Open(t, p.rt, runtime.StreamConfig{Name: "bank/other", ReadOnly: true})
	_, noRequest := p.DoOnce(t.Context(), "ada", "", deposit(1))
	for want, err := range map[string]error{
		"invalid Apply":                second(entity.Start(t.Context(), p.stream, config{})),
		"event type is an interface":   second(entity.Start(t.Context(), p.stream, config{Apply: (*account).apply})),
		"Types: must not be empty":     startError(p.stream, entity.Config[int, int]{Types: evtlog.Types[int]{}}),
		"Idle":                         startError(p.stream, entity.Config[int, int]{Idle: -1}),
		"MaxActive":                    startError(p.stream, entity.Config[int, int]{MaxActive: -1}),
		"result of the first":          startError(p.stream, entity.Config[time.Time, int]{}),
		"read-only":                    startError(readOnly, entity.Config[int, int]{}),
		"1 to 256 bytes long":          p.stateError(""),
		"decide must not be nil":       second(p.Do(t.Context(), "ada", nil)),
		"request ID must not be empty": noRequest,
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error is %v, want %q", err, want)
		}
	}
}
