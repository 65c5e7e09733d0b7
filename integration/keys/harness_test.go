// Package keys_test tests the features that are built on record keys: reading by key, atomic
// appends with preconditions, idempotency keys and erasure. Many tests check that these features
// remain correct after a trim or after Redis has lost data.
package keys_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/memredis"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const name evtlog.StreamName = "q/s"

var (
	event = []evtlog.Field{evtlog.F("n", "1")}
	none  evtlog.ID
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got %v, want %v", err, want)
	}
}

func start(t *testing.T, url string) *runtime.Runtime {
	t.Helper()
	rt, err := fixture.StartForTest(wait.Context(t), fixture.Process{Redis: runtime.Redis{URL: url}, Logger: slog.New(slog.DiscardHandler)})
	check(t, err)
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	return rt
}

// open opens the stream in a runtime of its own, as another process would.
func open(t *testing.T, url string, cfg runtime.StreamConfig) *runtime.Stream {
	t.Helper()
	cfg.Name = name
	s, err := start(t, url).Open(wait.Context(t), cfg)
	check(t, err)
	return s
}

// onBothServers runs test against redis-server and against the in-process Redis.
func onBothServers(t *testing.T, test func(t *testing.T, url string)) {
	t.Run("redis", func(t *testing.T) {
		t.Parallel()
		test(t, redistest.Start(t).URL())
	})
	t.Run("in-process", func(t *testing.T) {
		t.Parallel()
		m, err := memredis.Start()
		check(t, err)
		t.Cleanup(m.Close)
		test(t, m.URL())
	})
}

// add appends n records without a precondition, and returns their IDs.
// Its appends are forced, because one test uses a stream of entities.
func add(t *testing.T, s runtime.Log, n int) (ids []evtlog.ID) {
	t.Helper()
	receipts, err := s.AppendBatch(runtime.ForceAppend(wait.Context(t)), slices.Repeat([][]evtlog.Field{event}, n)...)
	check(t, err)
	for _, r := range receipts {
		ids = append(ids, r.ID)
	}
	return ids
}

func read(t *testing.T, s runtime.Log, w evtlog.Window) (ids []evtlog.ID) {
	t.Helper()
	for r, err := range s.Read(wait.Context(t), w) {
		check(t, err)
		ids = append(ids, r.ID)
	}
	return ids
}

// wantRecords checks that a forward read, a reverse read and Last all agree with want.
func wantRecords(t *testing.T, s runtime.Log, want ...evtlog.ID) {
	t.Helper()
	forward, backward := read(t, s, evtlog.Window{}), read(t, s, evtlog.Window{Reverse: true})
	last, err := s.Last(wait.Context(t))
	if err != nil || last != append(backward, none)[0] {
		t.Errorf("Last is %s, %v", last, err)
	}
	slices.Reverse(backward)
	if !slices.Equal(forward, want) || !slices.Equal(backward, want) {
		t.Fatalf("forward %v\nbackward %v\nwant %v", forward, backward, want)
	}
}

func appendAfter(t *testing.T, s runtime.Log, last evtlog.ID) evtlog.ID {
	t.Helper()
	id, _, err := s.AppendAtomic(runtime.ForceAppend(wait.Context(t)), evtlog.Precondition{IfLast: &last}, event)
	check(t, err)
	return id
}

func wantConflict(t *testing.T, s runtime.Log, expected, last evtlog.ID) {
	t.Helper()
	_, _, err := s.AppendAtomic(wait.Context(t), evtlog.Precondition{IfLast: &expected}, event, event)
	if c, ok := errors.AsType[*evtlog.ConflictError](err); !ok || c.Last != last || c.Expected != expected {
		t.Fatalf("got %v, want a conflict with %q", err, last)
	}
}
