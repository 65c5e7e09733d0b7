package entity_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == "deposit" {
		depositUntilKilled(os.Args[2])
	}
	if len(os.Args) == 3 && os.Args[1] == "credit" {
		creditAndCrash(os.Args[2])
	}
	if len(os.Args) == 3 && os.Args[1] == "bell" {
		setBellAndHang(os.Args[2])
	}
	goleak.VerifyTestMain(m)
}

const (
	streamName = "bank/accounts"
	// snapshotEvery is the number of events between two snapshots.
	snapshotEvery = 1000
)

type (
	event     any
	deposited struct{ Amount int }
	withdrawn struct{ Amount int }
	// poison is an event on which Apply panics.
	poison struct{}

	account struct{ Balance, Events int }
	decide  = func(account) ([]event, error)
	config  = entity.Config[account, event]
)

var (
	eventTypes = evtlog.Types[event]{"deposited": deposited{}, "withdrawn": withdrawn{}, "poison": poison{}}
	errNoFunds = errors.New("no funds")
)

func (a *account) apply(e event) {
	a.Events++
	switch e := e.(type) {
	case deposited:
		a.Balance += e.Amount
	case withdrawn:
		a.Balance -= e.Amount
	case poison:
		panic("poison")
	}
}

func emit(events ...event) decide {
	return func(account) ([]event, error) { return events, nil }
}

func deposit(amount int) decide { return emit(deposited{amount}) }

func withdraw(amount int) decide {
	return func(a account) ([]event, error) {
		if a.Balance < amount {
			return nil, errNoFunds
		}
		return []event{withdrawn{amount}}, nil
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t testing.TB, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("the error is %v, want %v", err, want)
	}
}

// second returns the error of a call that has two results.
func second(_ any, err error) error { return err }

func isUncertain(err error) bool { return errors.As(err, new(*evtlog.UncertainError)) }

// process simulates one application process, with its own runtime and account entities.
type process struct {
	*entity.Entities[account, event]
	t      *testing.T
	rt     *runtime.Runtime
	stream *runtime.Stream
	// applied counts the calls of Apply.
	applied atomic.Int64
}

func startProcess(t *testing.T, url string, stream runtime.StreamConfig, cfg config) *process {
	t.Helper()
	rt := startRuntime(t, url, stream)
	return startEntities(t, rt, rt.Stream(streamName), cfg)
}

func startRuntime(t *testing.T, url string, stream runtime.StreamConfig) *runtime.Runtime {
	t.Helper()
	stream.Name = streamName
	rt, err := fixture.StartForTest(wait.Context(t), fixture.Process{
		Redis: runtime.Redis{URL: url}, Streams: []runtime.StreamConfig{stream}, Logger: slog.New(slog.DiscardHandler),
	})
	check(t, err)
	t.Cleanup(func() { _ = rt.Stop(wait.Context(t)) })
	return rt
}

func startEntities(t *testing.T, rt *runtime.Runtime, stream *runtime.Stream, cfg config) *process {
	t.Helper()
	p := &process{t: t, rt: rt, stream: stream}
	cfg.Types = eventTypes
	cfg.Apply = func(a *account, e event) {
		p.applied.Add(1)
		a.apply(e)
	}
	var err error
	p.Entities, err = entity.Start(wait.Context(t), stream, cfg)
	check(t, err)
	return p
}

// withBucket returns an archive that can erase.
func withBucket(t *testing.T) archive.Archive {
	t.Helper()
	store, err := history.New(archivetest.NewMemory(), history.Config{Bucket: t.TempDir()})
	check(t, err)
	return store
}

func (p *process) do(key string, d decide) {
	p.t.Helper()
	_, err := p.Do(wait.Context(p.t), key, d)
	check(p.t, err)
}

// fill deposits 1 n times.
func (p *process) fill(key string, n int) {
	p.t.Helper()
	for events := range slices.Chunk(slices.Repeat([]event{deposited{1}}, n), 500) {
		p.do(key, emit(events...))
	}
}

func (p *process) wantBalance(key string, want int) {
	p.t.Helper()
	a, _, err := p.State(wait.Context(p.t), key)
	if err != nil || a.Balance != want {
		p.t.Fatalf("%s has %+v, %v; want the balance %d", key, a, err, want)
	}
}

func (p *process) stateError(key string) error {
	_, _, err := p.State(wait.Context(p.t), key)
	return err
}

func (p *process) wantDuplicate(key, requestID string, d decide) {
	p.t.Helper()
	r, err := p.DoOnce(wait.Context(p.t), key, requestID, d)
	if len(r.Events) == 0 || !r.Duplicate || err != nil {
		p.t.Fatalf("the retry of %s gives %v, %t, %v", requestID, r.Events, r.Duplicate, err)
	}
}

func (p *process) wantWritten(key, requestID string, d decide) {
	p.t.Helper()
	r, err := p.DoOnce(wait.Context(p.t), key, requestID, d)
	if len(r.Events) == 0 || r.Duplicate || err != nil {
		p.t.Fatalf("the request %s gives %v, %t, %v", requestID, r.Events, r.Duplicate, err)
	}
}

// stateFromLog rebuilds a key's state directly from its records. It checks their sequence numbers,
// and that the balance is never negative.
func (p *process) stateFromLog(key string) (a account) {
	p.t.Helper()
	for r, err := range p.stream.Key(key).Read(wait.Context(p.t), evtlog.Window{}) {
		check(p.t, err)
		e, err := eventTypes.Unmarshal(r)
		check(p.t, err)
		a.apply(e)
		if seq, _ := r.Get("seq"); seq != strconv.Itoa(a.Events) || a.Balance < 0 {
			p.t.Fatalf("%#v gives %+v", r, a)
		}
	}
	return a
}

// health returns the entities' entries in the runtime's health report.
func (p *process) health() (lines []runtime.Component) {
	for _, c := range p.rt.Health().Components {
		if c.Path == "stream/"+streamName+"/entities" {
			lines = append(lines, c)
		}
	}
	return lines
}

func (p *process) waitForDepth(n int) {
	p.t.Helper()
	wait.For(p.t, strconv.Itoa(n)+" calls", func() bool { return p.health()[0].Depth == n })
}

// start calls Do on a goroutine.
func (p *process) start(ctx context.Context, key string, d decide) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := p.Do(ctx, key, d)
		result <- err
	}()
	return result
}

// barrier returns a function that blocks until release is called. reached is closed at its first call.
func barrier(t *testing.T) (block func(), reached <-chan struct{}, release func()) {
	entered, released := make(chan struct{}), make(chan struct{})
	enter := sync.OnceFunc(func() { close(entered) })
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(release)
	return func() {
		enter()
		<-released
	}, entered, release
}

// hold starts a call of d that blocks the key's entity until release is called.
func (p *process) hold(ctx context.Context, key string, d decide) (result <-chan error, release func()) {
	p.t.Helper()
	block, reached, release := barrier(p.t)
	result = p.start(ctx, key, func(a account) ([]event, error) {
		block()
		return d(a)
	})
	wait.Receive(p.t, "decide", reached)
	return result, release
}
