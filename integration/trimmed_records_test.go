package integration

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

func TestLaggingGroupWithoutArchiveOrWriterContinues(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	writer, log := startWithStream(t, srv, runtime.StreamConfig{Retention: evtlog.Keep{Last: 2, Exact: true}})
	ids := appendAndArchive(t, log, 5, "x")
	stop(t, writer)
	var lost reports[notice.Lost]
	consumer := startConsumer(t, srv, fixture.Consumer{}, lost.observe)
	drainAll(t, consumer)
	if got, n := lost.all(), consumer.Consumers()[0].Stats().Delivered; len(got) != 1 || got[0].To != ids[2] || n != 2 {
		t.Errorf("%d deliveries and Lost = %+v; want 2, and the range up to %s", n, got, ids[2])
	}
}

func TestLaggingGroupIsDegradedUntilArchiverStarts(t *testing.T) {
	t.Parallel()
	srv, store := redistest.Start(t), openArchiveFile(t)
	writer, log := startWithStream(t, srv, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(2)})
	appendAndArchive(t, log, 5, "x")
	stop(t, writer)
	consumer := startConsumer(t, srv, fixture.Consumer{}, nil)
	awaitDegraded(t, consumer, "is waiting for archived records")
	startWithStream(t, srv, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	wait.For(t, "all are handled, and the consumer is ready", func() bool {
		return consumer.Health().OK() && consumer.Consumers()[0].Stats().Acked == 5
	})
}

func TestTrimmedUnarchivedPendingEntryIsReported(t *testing.T) {
	t.Parallel()
	srv, stream := redistest.Start(t), runtime.StreamConfig{Archive: openArchiveFile(t), Durability: runtime.Batch(10_000)}
	writer, log := startWithStream(t, srv, stream)
	appendAndArchive(t, log, 1, "good")
	stop(t, writer)
	var lost reports[notice.Lost]
	consumer := startConsumer(t, srv, fixture.Consumer{ConsumerConfig: runtime.ConsumerConfig{MinIdle: time.Second, Name: "m", MaxDeliveries: -1}, Handler: func(_ context.Context, d evtlog.Delivery) error {
		if v, _ := d.Get("v"); v == "good" {
			return nil
		}
		return errors.New("not now")
	}}, lost.observe)
	drainAll(t, consumer)
	writer, log = startWithStream(t, srv, stream) // stores the group's position
	appendAndArchive(t, log, 0, "")
	stop(t, writer)
	plain := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: streamName, ExternalArchive: true}}})
	id := appendAndArchive(t, plain.Stream(streamName), 1, "bad")[0]
	wait.For(t, "the record fails", func() bool { return consumer.Consumers()[0].Stats().Failed > 0 })
	srv.Do("XTRIM", key, "MAXLEN", "0")
	startWithStream(t, srv, stream)
	drainAll(t, consumer)
	// The loss detector may have reported it too, for the whole stream.
	var got []notice.Lost
	wait.For(t, "the report", func() bool { // XAUTOCLAIM ends the drain just before the consumer gets its reply
		got = slices.DeleteFunc(lost.all(), func(l notice.Lost) bool { return l.Group == "" })
		return len(got) > 0
	})
	if len(got) != 1 || got[0].To != id || got[0].Uncertain {
		t.Errorf("Lost = %+v, want %s", got, id)
	}
}

func TestFinishedGroupHasNoLagAfterRedisCameBackEmpty(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt, log := startWithStream(t, srv, runtime.StreamConfig{Archive: openArchiveFile(t), Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(1)})
	last := appendAndArchive(t, log, 20, "x")[19]
	srv.Do("FLUSHALL")
	appendAndArchive(t, log, 0, "")                                                                              // recovers the stream
	if _, err := openRedisLog(t, srv).Group("g").Create(t.Context(), redislog.AfterID(last, last)); err != nil { // as a consumer does
		t.Fatal(err)
	}
	for _, appended := range []int{0, 3} {
		appendAndArchive(t, log, appended, "x")
		if lags, err := rt.Stream(streamName).Admin().Lags(t.Context()); err != nil || !lags[0].Exact || lags[0].Records != int64(appended) {
			t.Errorf("lag = %+v, %v; want %d", lags, err, appended)
		}
	}
}
