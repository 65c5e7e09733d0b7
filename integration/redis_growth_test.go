package integration

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

var tenKB = strings.Repeat("x", 10_000)

func smallServer(t *testing.T) *redistest.Server { return redistest.Start(t, "--maxmemory", "8mb") }

func alwaysDead(context.Context, evtlog.Delivery) error { return evtlog.Dead("declined") }

func lengthOf(srv *redistest.Server, key string) int {
	n, _ := strconv.Atoi(srv.Do("XLEN", key)[1:])
	return n
}

func drainAll(t *testing.T, rt *runtime.Runtime) {
	t.Helper()
	if err := rt.Drain(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
}

// deadOrigins returns the IDs of the records that were dead-lettered.
func deadOrigins(t *testing.T, rt *runtime.Runtime) map[evtid.ID]bool {
	t.Helper()
	origins := map[evtid.ID]bool{}
	for l, err := range rt.Stream(streamName).Admin().DeadLetters(testContext(t)) {
		if err != nil {
			t.Fatal(err)
		}
		origins[l.Origin] = true
	}
	return origins
}

// awaitDegraded waits for a Degraded component whose error contains text.
func awaitDegraded(t *testing.T, rt *runtime.Runtime, text string) {
	t.Helper()
	wait.For(t, "health says: "+text, func() bool {
		for _, c := range rt.Health().Components {
			if c.State == notice.Degraded && strings.Contains(c.Err.Error(), text) {
				return true
			}
		}
		return false
	})
}

func TestDeadLettersDoNotFillRedis(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	srv := smallServer(t)
	rt := start(t, fixture.Process{
		Redis:     runtime.Redis{URL: srv.URL()},
		Streams:   []runtime.StreamConfig{{Name: streamName, Archive: openArchiveFile(t), Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(10)}},
		Consumers: []fixture.Consumer{{Stream: streamName, Group: "g", Handler: alwaysDead}},
	})
	for range 20 {
		appendAndArchive(t, rt.Stream(streamName), 50, tenKB)
	}
	// Dead letters are stored one at a time, so a single timeout for all would test the machine's speed.
	for want := int64(100); want < 1000; want += 100 {
		wait.For(t, "100 more dead letters", func() bool { return rt.Consumers()[0].Stats().Dead >= want })
	}
	drainAll(t, rt)
	if all, live := len(deadOrigins(t, rt)), lengthOf(srv, key+".dead"); all != 1000 || live > 55 {
		t.Errorf("%d dead letters, %d of them in Redis; want 1000, and about 512 KiB", all, live)
	}
}

func TestDeadLettersOutliveRedis(t *testing.T) {
	t.Parallel()
	srv, stream := redistest.Start(t), runtime.StreamConfig{Archive: openArchiveFile(t), Durability: runtime.Batch(10_000)}
	writer, log := startWithStream(t, srv, stream)
	appendAndArchive(t, log, 20, "x")
	consumer := startConsumer(t, srv, fixture.Consumer{Handler: alwaysDead}, nil)
	drainAll(t, consumer)
	stop(t, writer)
	if n := len(deadOrigins(t, consumer)); n != 20 {
		t.Errorf("the process without the archive lists %d dead letters, want 20", n)
	}
	stop(t, consumer)
	srv.Do("FLUSHALL")
	writer, _ = startWithStream(t, srv, stream)
	if len(deadOrigins(t, writer)) != 20 {
		t.Error("dead letters are missing after Redis came back empty")
	}
}

// The consumer's process has no archive, so it must keep each dead letter in Redis until the
// writer's process has archived it.
func TestDeadLettersWaitForTheArchiveOfAnotherProcess(t *testing.T) {
	t.Parallel()
	srv, stream := smallServer(t), runtime.StreamConfig{Archive: openArchiveFile(t), Durability: runtime.Batch(10_000)}
	writer, log := startWithStream(t, srv, stream)
	appendAndArchive(t, log, 120, tenKB)
	stop(t, writer)
	var lost reports[notice.Lost]
	consumer := startConsumer(t, srv, fixture.Consumer{ConsumerConfig: runtime.ConsumerConfig{RetryMax: time.Second}, Handler: alwaysDead}, lost.observe)
	awaitDegraded(t, consumer, "not archived yet")
	if live := lengthOf(srv, key+".dead"); live > 55 {
		t.Errorf("%d dead letters are in Redis, want about 512 KiB", live)
	}
	stream.Name = streamName
	writer = start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{stream}})
	drainAll(t, consumer)
	if all := len(deadOrigins(t, writer)); all != 120 || len(lost.all()) > 0 {
		t.Errorf("%d dead letters, want 120; lost: %v", all, lost.all())
	}
}

func TestLostDeadLettersAreReported(t *testing.T) {
	t.Parallel()
	srv := smallServer(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	var lost reports[notice.Lost]
	consumer := startConsumer(t, srv, fixture.Consumer{Handler: alwaysDead}, lost.observe)
	dead := consumer.Stream(streamName).Dead()
	awaitReport := func(what string, id evtid.ID) {
		wait.For(t, what+" is reported", func() bool {
			for _, l := range lost.all() {
				if l.Stream == dead.Name() && l.After.Less(id) && !l.To.Less(id) {
					return true
				}
			}
			return false
		})
	}
	appendAndArchive(t, log, 1, tenKB)
	drainAll(t, consumer)
	first := collect(t, dead, evtlog.Window{})[0]
	appendAndArchive(t, log, 100, tenKB)
	drainAll(t, consumer)
	awaitReport("the trim at the limit", first.ID)
	kept := collect(t, dead, evtlog.Window{})
	if len(kept) < 35 || len(kept) > 55 {
		t.Fatalf("%d dead letters are kept, want 384 to 512 KiB", len(kept))
	}
	srv.Do("DEL", key+".dead")
	awaitReport("the deletion", kept[len(kept)-1].ID)
}

func TestWaitingRecordsDoNotFillRedis(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	for name, c := range map[string]struct {
		value      string
		maxWaiting int
	}{"bytes": {tenKB, 0}, "entries": {"x", 20}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			srv := smallServer(t)
			_, log := startWithStream(t, srv, runtime.StreamConfig{Archive: openArchiveFile(t), Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(10)})
			var corrected atomic.Bool
			consumer := startConsumer(t, srv, fixture.Consumer{ConsumerConfig: runtime.ConsumerConfig{MaxWaiting: c.maxWaiting, MaxDeliveries: -1}, Handler: func(context.Context, evtlog.Delivery) error {
				if corrected.Load() {
					return nil
				}
				return evtlog.RetryAfter(time.Second, errors.New("not now"))
			}}, nil)
			for range 20 {
				appendAndArchive(t, log, 50, c.value)
			}
			awaitDegraded(t, consumer, "has stopped reading")
			corrected.Store(true)
			drainAll(t, consumer)
			wait.For(t, "all are handled, and the consumer is ready", func() bool {
				return consumer.Health().OK() && consumer.Consumers()[0].Stats().Acked == 1000
			})
		})
	}
}

// The group reads 10 MB from the archive while its first record stays pending.
func TestOneWaitingRecordKeepsNoOthersInRedis(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	srv := smallServer(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{Archive: openArchiveFile(t), Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(10)})
	first := appendAndArchive(t, log, 1, tenKB)[0]
	for range 20 {
		appendAndArchive(t, log, 50, tenKB)
	}
	consumer := startConsumer(t, srv, fixture.Consumer{Handler: func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == first {
			return evtlog.RetryAfter(time.Hour, errors.New("not now"))
		}
		return nil
	}}, nil)
	wait.For(t, "the others are handled", func() bool { return consumer.Consumers()[0].Stats().Acked == 1000 })
}

// Each trim moves a group's pending entries to its catch-up stream, even if the group never lags.
// The acknowledged entries must not accumulate there.
func TestFinishedEntriesLeaveTheCatchUpStream(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	live := openRedisLog(t, srv)
	stop(t, startConsumer(t, srv, fixture.Consumer{}, nil))
	for range 5 {
		id := appendAndArchive(t, log, 1, "x")[0]
		srv.Do("XREADGROUP", "GROUP", "g", "m", "STREAMS", key, ">")
		if _, err := live.TrimThrough(t.Context(), id, evtid.ID{}); err != nil {
			t.Fatal(err)
		}
		srv.Do("XACK", streamName.CatchUpStream("g"), "g", id.Entry())
	}
	if n := lengthOf(srv, streamName.CatchUpStream("g")); n != 1 {
		t.Errorf("the catch-up stream has %d entries, want that of the last trim", n)
	}
}

func TestDeadLetterStreamIsArchivedWithItsSource(t *testing.T) {
	t.Parallel()
	srv, store := redistest.Start(t), openArchiveFile(t)
	writer := start(t, fixture.Process{
		Redis:   runtime.Redis{URL: srv.URL()},
		Streams: []runtime.StreamConfig{{Name: streamName, Archive: store, Durability: runtime.Batch(10_000)}},
	})
	appendAndArchive(t, writer.Stream(streamName), 1, "x")
	drainAll(t, startConsumer(t, srv, fixture.Consumer{Handler: alwaysDead}, nil))
	stop(t, writer)
	if w, err := store.Watermark(t.Context(), streamName.Dead()); err != nil || w.IsZero() {
		t.Errorf("the dead letter is not archived: %v", err)
	}
}

func TestRetryFailsIfItCannotMarkTheDeadLetter(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	id := appendAndArchive(t, log, 1, "x")[0]
	srv.Do("SET", key+".dead", "x")
	err := log.Group("g").Retry(t.Context(), runtime.DeadLetter{Group: "g", ID: id, Origin: id, Fields: []evtlog.Field{evtlog.F("v", "x")}})
	if n := lengthOf(srv, key); !errors.Is(err, evtlog.ErrWrongType) || n != 1 {
		t.Errorf("%d records and %v; want 1 and ErrWrongType", n, err)
	}
}
