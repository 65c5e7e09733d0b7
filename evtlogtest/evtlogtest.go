// Package evtlogtest helps to test programs that use evtlog: with a runtime on a log in
// memory, without a Redis, and without sleeping.
//
// To test a handler alone, call it with a [Delivery]. To test the whole way from Append to the
// handlers, start a runtime with [Start], and wait with [Drain]. [Age] tests delays and expiry.
package evtlogtest

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/memredis"
	"github.com/evtlog/evtlog/internal/redis/testclock"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// timeout is how long Drain and the end of a test wait.
const timeout = 10 * time.Second

// synctestYear is the year in which the clock of testing/synctest begins.
const synctestYear = 2000

// Start starts a runtime on a log of its own in memory, and stops it at the end of the test.
// cfg.Redis is ignored. The test fails if the runtime does not start, or does not stop
// within 10 seconds. Without a cfg.Logger, logs such as the errors of handlers go to the output
// of the test.
//
// For a program, the log behaves like one in Redis, except for durability and speed. Use a
// real server for measurements and for tests of failures. Inside [testing/synctest.Test], Start
// fails the test.
func Start(t testing.TB, cfg runtime.Config) *runtime.Runtime {
	t.Helper()
	if time.Now().Year() == synctestYear {
		t.Fatal("evtlogtest: a runtime waits on sockets, so it would hang in testing/synctest; call Start outside synctest.Test")
	}
	server, err := memredis.Start()
	if err != nil {
		t.Fatalf("evtlogtest: %v", err)
	}
	t.Cleanup(server.Close)
	clock := testclock.New()
	server.SetClock(clock.Now)
	cfg.Redis = runtime.Redis{URL: server.URL()}
	var level slog.LevelVar
	level.Set(slog.LevelError) // the start warns about the settings of the log in memory
	defer level.Set(slog.LevelInfo)
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: &level}))
	}
	rt, err := runtime.Start(testclock.With(t.Context(), clock), cfg)
	if err != nil {
		t.Fatalf("evtlogtest: %v", err)
	}
	clocks.Store(rt, clock)
	t.Cleanup(func() {
		clocks.Delete(rt)
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		if err := rt.Stop(ctx); err != nil {
			t.Errorf("evtlogtest: %v", err)
		}
	})
	return rt
}

// clocks has the *testclock.Clock of each running *runtime.Runtime of [Start].
var clocks sync.Map

// Age makes all records of a runtime older by d, without waiting: it moves the clock of the log forward.
// Later records get ids of that later time, so [evtlog.ID.Time] is then ahead of [time.Now].
//
// Age returns once the streams are archived and trimmed, and their old records have expired. Records expire in steps, so pass
// more than StreamConfig.Expire and a 24th of it. Delayed groups get the records that are due now: call
// [Drain] to wait for their handlers. Timers keep the real time, such as those of retries, idle entities and
// idempotency keys.
func Age(t testing.TB, rt *runtime.Runtime, d time.Duration) {
	t.Helper()
	clock, ok := clocks.Load(rt)
	if !ok {
		t.Fatal("evtlogtest: Age cannot move the clock of this runtime; start it with evtlogtest.Start")
	}
	if d < 0 {
		t.Fatalf("evtlogtest: Age cannot make records younger by %s; pass a positive duration", -d)
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if err := clock.(*testclock.Clock).Advance(ctx, d); err != nil {
		t.Fatalf("evtlogtest: age the records: %v", err)
	}
}

// Open is [runtime.Runtime.Open], and fails the test on an error.
func Open(t testing.TB, rt *runtime.Runtime, cfg runtime.StreamConfig) *runtime.Stream {
	t.Helper()
	s, err := rt.Open(t.Context(), cfg)
	if err != nil {
		t.Fatalf("evtlogtest: %v", err)
	}
	return s
}

// Consume is [runtime.Group.Consume], and fails the test on an error.
func Consume(t testing.TB, g *runtime.Group, handler evtlog.Handler, cfg runtime.ConsumerConfig) *runtime.Consumer {
	t.Helper()
	c, err := g.Consume(t.Context(), handler, cfg)
	if err != nil {
		t.Fatalf("evtlogtest: %v", err)
	}
	return c
}

// Entities is [entity.Start], and fails the test on an error.
func Entities[S, E any](t testing.TB, stream *runtime.Stream, cfg entity.Config[S, E]) *entity.Entities[S, E] {
	t.Helper()
	entities, err := entity.Start(t.Context(), stream, cfg)
	if err != nil {
		t.Fatalf("evtlogtest: %v", err)
	}
	return entities
}

// Drain waits until every group of the runtime's consumers has handled all records of its
// stream, those included that handlers append meanwhile. The test fails if that takes more
// than 10 seconds, and the message names a group that is behind, with the last error of its
// handler. A record whose handler fails again and again holds it up until it is dead-lettered:
// give the consumer a short RetryMin and a small MaxDeliveries.
func Drain(t testing.TB, rt *runtime.Runtime) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if err := rt.Drain(ctx); err != nil {
		t.Fatalf("evtlogtest: %v", err)
	}
}

// Records returns all records of a stream, the oldest first.
func Records(t testing.TB, log *runtime.Stream) []evtlog.Record {
	t.Helper()
	var records []evtlog.Record
	for r, err := range log.Read(t.Context(), evtlog.Window{}) {
		if err != nil {
			t.Fatalf("evtlogtest: %v", err)
		}
		records = append(records, r)
	}
	return records
}

// Delivery returns the first delivery of a record with the given fields, for a test that
// calls a handler itself. Change Attempts, Group or any other field as the test needs it.
// Each call gives another ID.
func Delivery(stream evtlog.StreamName, fields ...evtlog.Field) evtlog.Delivery {
	return evtlog.Delivery{
		Record: evtlog.Record{ID: nextID(), Fields: fields},
		Stream: stream, Group: "test", Attempts: 1,
	}
}

// NewArchive returns an empty archive in memory, for [runtime.StreamConfig.Archive].
func NewArchive() archive.Archive { return archivetest.NewMemory() }

// ids makes the ids of deliveries. It is shared so that no two of them are equal.
var ids evtid.Minter

func nextID() evtid.ID {
	id, err := ids.Mint(time.Now().UnixMilli(), 0)
	if err != nil {
		panic(err) // the clock of the machine is past the year 2093
	}
	return id
}
