// Package evtlogtest provides utilities for testing applications that use evtlog. Tests run against
// an in-memory log, so they need no Redis server.
//
// To test a handler in isolation, call it with a [Delivery]. To test the path from an append to its
// handlers, create a runtime with [Start], and wait for the handlers with [Drain]. To test delayed
// delivery, deadlines and expiry without sleeping, use [Age].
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
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/redis/memredis"
	"github.com/evtlog/evtlog/internal/redis/testclock"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// timeout bounds Drain, Age and the shutdown at the end of a test.
const timeout = 10 * time.Second

// synctestYear is the year in which the clock of testing/synctest begins.
const synctestYear = 2000

// Start starts a runtime with its own in-memory log, and stops the runtime when the test ends. The
// test fails if the runtime cannot start, or takes more than 10 seconds to stop. cfg.Redis is
// ignored. If cfg.Logger is nil, log messages, including handler errors, are written to the test's
// output.
//
// The runtime's entities apply each new event a second time, as a replay after a restart would. The test
// fails if the two states differ.
//
// The in-memory log behaves like Redis except in durability and speed, so use a real server for
// benchmarks and failure tests. Start cannot be used inside [testing/synctest.Test].
func Start(t testing.TB, cfg runtime.Config) *runtime.Runtime {
	t.Helper()
	if time.Now().Year() == synctestYear {
		t.Fatal("evtlogtest: cannot start a runtime in testing/synctest, because its network I/O would hang; call Start outside synctest.Test")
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
	level.Set(slog.LevelError) // suppress startup warnings about the in-process Redis's settings
	defer level.Set(slog.LevelInfo)
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: &level}))
	}
	ctx := entitylog.WithReplayCheck(t.Context(), func(err error) { t.Errorf("evtlogtest: %v", err) })
	rt, err := runtime.Start(testclock.With(ctx, clock), cfg)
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

// clocks maps each running *runtime.Runtime created by [Start] to its *testclock.Clock.
var clocks sync.Map

// Age advances the log's clock by d, which makes every existing record older without waiting. rt
// must have been created by [Start]. Records appended afterwards use the advanced clock, so their
// [evtlog.ID.Time] is ahead of [time.Now].
//
// Age returns after the streams have been archived and trimmed, and expired records have been
// removed. Expiry proceeds in steps, so to be sure that a record expires, pass more than Expire +
// Expire/24, where Expire is the stream's setting. Delayed consumer groups receive the records that
// have become due; call [Drain] to wait for their handlers.
//
// Age also advances [runtime.Runtime.Now], so the deadlines of entities pass. Call [Drain] to wait
// until they have fired. Age does not affect the retry backoffs of consumers, the idle timeout of
// entities or the lifetime of idempotency keys.
func Age(t testing.TB, rt *runtime.Runtime, d time.Duration) {
	t.Helper()
	clock, ok := clocks.Load(rt)
	if !ok {
		t.Fatal("evtlogtest: Age cannot move the clock of this runtime; start it with evtlogtest.Start")
	}
	if d < 0 {
		t.Fatalf("evtlogtest: Age cannot move the clock back by %s; pass a positive duration", -d)
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if err := clock.(*testclock.Clock).Advance(ctx, d); err != nil {
		t.Fatalf("evtlogtest: cannot age the records: %v", err)
	}
}

// Open opens a stream with [runtime.Runtime.Open], and fails the test on an error.
func Open(t testing.TB, rt *runtime.Runtime, cfg runtime.StreamConfig) *runtime.Stream {
	t.Helper()
	s, err := rt.Open(t.Context(), cfg)
	if err != nil {
		t.Fatalf("evtlogtest: %v", err)
	}
	return s
}

// Consume starts a consumer with [runtime.Group.Consume], and fails the test on an error.
func Consume(t testing.TB, g *runtime.Group, handler evtlog.Handler, cfg runtime.ConsumerConfig) *runtime.Consumer {
	t.Helper()
	c, err := g.Consume(t.Context(), handler, cfg)
	if err != nil {
		t.Fatalf("evtlogtest: %v", err)
	}
	return c
}

// Entities starts a stream's entities with [entity.Start], and fails the test on an error.
func Entities[S, E any](t testing.TB, stream *runtime.Stream, cfg entity.Config[S, E]) *entity.Entities[S, E] {
	t.Helper()
	entities, err := entity.Start(t.Context(), stream, cfg)
	if err != nil {
		t.Fatalf("evtlogtest: %v", err)
	}
	return entities
}

// Drain waits until every group with a consumer in rt has handled all the records in its stream,
// including records that handlers append in the meantime. It does not wait for records whose delay
// has not passed; see [Age]. After 10 seconds, Drain fails the test with the name of an unfinished
// group and its handler's last error.
//
// Drain also fires the deadlines of entities that have passed, so a saga of handlers and timeouts has
// run as far as it can when Drain returns. A deadline that keeps failing fails the test.
//
// Finally, Drain removes the finished entities that are old enough. To be sure that a key is, first call
// [Age] with more than KeepFinished + KeepFinished/24.
//
// If a handler keeps failing, Drain waits until the record is dead-lettered. To test that case,
// configure the consumer with a short RetryMin and a small MaxDeliveries.
func Drain(t testing.TB, rt *runtime.Runtime) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if err := rt.Drain(ctx); err != nil {
		t.Fatalf("evtlogtest: %v", err)
	}
}

// Records returns all the records in a stream, oldest first. It fails the test if the read fails.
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

// Delivery returns a delivery with the given fields, for a test that calls a handler directly. The
// delivery has a unique ID, the group "test" and an Attempts of 1. Its Source is [evtlog.Archived], so
// that [entity.Entities.DoFor] does not wait for a record that was never appended. The test may
// change any of these fields.
func Delivery(stream evtlog.StreamName, fields ...evtlog.Field) evtlog.Delivery {
	return evtlog.Delivery{
		Record: evtlog.Record{ID: nextID(), Fields: fields, Source: evtlog.Archived},
		Stream: stream, Group: "test", Attempts: 1,
	}
}

// NewArchive returns an empty in-memory archive, for use as [runtime.StreamConfig.Archive].
func NewArchive() archive.Archive { return archivetest.NewMemory() }

// ids is shared by all calls to Delivery, so that their IDs are unique.
var ids evtid.Minter

func nextID() evtid.ID {
	id, err := ids.Mint(time.Now().UnixMilli(), 0)
	if err != nil {
		panic(err) // the clock of the machine is past the year 2093
	}
	return id
}
