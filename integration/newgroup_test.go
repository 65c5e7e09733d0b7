package integration

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// reports collects the notices of type E.
type reports[E notice.Notice] struct {
	mu   sync.Mutex
	list []E
}

func (r *reports[E]) observe(e notice.Notice) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e, ok := e.(E); ok {
		r.list = append(r.list, e)
	}
}

func (r *reports[E]) all() []E {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.list)
}

// startConsumer starts a runtime without an archive that has one consumer of the group g.
func startConsumer(t *testing.T, srv *redistest.Server, c fixture.Consumer, observer notice.Observer) *runtime.Runtime {
	t.Helper()
	c.Stream, c.Group = streamName, "g"
	if c.Handler == nil {
		c.Handler = func(context.Context, evtlog.Delivery) error { return nil }
	}
	return start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Consumers: []fixture.Consumer{c}, Observer: observer})
}

// appendAndArchive appends n records, archives and trims, and returns their IDs.
func appendAndArchive(t *testing.T, log *runtime.Stream, n int, value string) (ids []evtid.ID) {
	t.Helper()
	for range n {
		id, err := log.Append(testContext(t), evtlog.F("v", value))
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	if err := log.ArchiveAndTrim(testContext(t)); err != nil {
		t.Fatal(err)
	}
	return ids
}

func TestGroupThatSkipsArchivedRecordsIsReported(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	var started reports[notice.GroupStartedAtEnd]
	join := func() {
		stop(t, startConsumer(t, srv, fixture.Consumer{ConsumerConfig: runtime.ConsumerConfig{Start: evtlog.FromNew}}, started.observe))
	}
	join()             // the log is empty
	srv.Do("FLUSHALL") // removes the group before an archive stores its position
	_, log := startWithStream(t, srv, runtime.StreamConfig{Archive: openArchiveFile(t), Durability: runtime.Batch(10_000)})
	ids := appendAndArchive(t, log, 20, "x")
	srv.Do("FLUSHALL")
	appendAndArchive(t, log, 0, "")
	join()
	join() // the group exists
	want := notice.GroupStartedAtEnd{Stream: streamName, Group: "g", After: ids[19]}
	if got := started.all(); len(got) != 1 || got[0] != want {
		t.Errorf("events = %+v, want %+v", got, want)
	}
}

func TestGroupOfFromNewOnAnEmptyRedisSkipsTheArchive(t *testing.T) {
	t.Parallel()
	srv, store := redistest.Start(t), openArchiveFile(t)
	writer, log := startWithStream(t, srv, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	old := appendAndArchive(t, log, 5, "old")
	stop(t, writer)
	srv.Do("FLUSHALL")

	reader, log := startWithStream(t, srv, runtime.StreamConfig{Archive: store, ReadOnly: true})
	consume := func(log *runtime.Stream, group string) <-chan evtid.ID {
		got := make(chan evtid.ID, 100)
		handler := func(_ context.Context, d evtlog.Delivery) error { got <- d.ID; return nil }
		if _, err := log.Group(group).Consume(t.Context(), handler, runtime.ConsumerConfig{Start: evtlog.FromNew}); err != nil {
			t.Fatal(err)
		}
		return got
	}
	consume(log, "new")
	consume(log, "movedback")
	stop(t, reader)
	// A consumer that survives the loss recreates its group, or moves the group back if a new
	// consumer has already created it. Simulate both cases.
	redis := openRedisLog(t, srv)
	if _, err := redis.Group("recreated").Create(t.Context(), redislog.AfterID(old[1], old[1])); err != nil {
		t.Fatal(err)
	}
	if g, err := redis.Group("movedback").Check(t.Context(), old[1]); err != nil || g.BeganNew != old[4] {
		t.Errorf("the group began after %s, want %s: %v", g.BeganNew, old[4], err)
	}
	if _, err := redis.Group("movedback").SeekBack(t.Context(), old[1]); err != nil {
		t.Fatal(err)
	}

	_, log = startWithStream(t, srv, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	next := appendAndArchive(t, log, 1, "new")[0]
	for group, want := range map[string]evtid.ID{"new": next, "recreated": old[2], "movedback": old[2]} {
		if got := wait.Receive(t, "the first record", consume(log, group)); got != want {
			t.Errorf("group %s begins with %s, want %s", group, got, want)
		}
	}
}
