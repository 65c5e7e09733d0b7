package integration

import (
	"context"
	"slices"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/runtime"
)

// reports keeps the events of one type.
type reports[E evtlog.Event] struct {
	mu   sync.Mutex
	list []E
}

func (r *reports[E]) observe(e evtlog.Event) {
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

// startConsumer starts a runtime without an archive that has one member of the group g.
func startConsumer(t *testing.T, srv *redistest.Server, c fixture.Consumer, observer evtlog.Observer) *runtime.Runtime {
	t.Helper()
	c.Stream, c.Group = streamName, "g"
	if c.Handler == nil {
		c.Handler = func(context.Context, evtlog.Delivery) error { return nil }
	}
	return start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Consumers: []fixture.Consumer{c}, Observer: observer})
}

// appendAndSweep appends n records, archives and trims, and returns their ids.
func appendAndSweep(t *testing.T, log *runtime.Stream, n int, value string) (ids []evtid.ID) {
	t.Helper()
	for range n {
		id, err := log.Append(testContext(t), evtlog.F("v", value))
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	if err := log.Sweep(testContext(t)); err != nil {
		t.Fatal(err)
	}
	return ids
}

func TestGroupThatSkipsArchivedRecordsIsReported(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	var started reports[evtlog.GroupStartedAtEnd]
	join := func() {
		stop(t, startConsumer(t, srv, fixture.Consumer{ConsumerConfig: runtime.ConsumerConfig{Start: evtlog.FromNew}}, started.observe))
	}
	join() // the log is empty
	_, log := oneStream(t, srv, runtime.StreamConfig{Archive: openVolume(t)})
	ids := appendAndSweep(t, log, 20, "x")
	srv.Do("FLUSHALL")
	appendAndSweep(t, log, 0, "")
	join()
	join() // the group exists
	want := evtlog.GroupStartedAtEnd{Stream: streamName, Group: "g", After: ids[19]}
	if got := started.all(); len(got) != 1 || got[0] != want {
		t.Errorf("events = %+v, want %+v", got, want)
	}
}
