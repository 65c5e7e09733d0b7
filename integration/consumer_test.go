package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// consumerConfig returns the configuration of a process that only consumes q/s, in the group "g".
func consumerConfig(srv *redistest.Server, member string, h evtlog.Handler) fixture.Process {
	return fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Node: 2,
		Consumers: []fixture.Consumer{{
			Stream: streamName, Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: member, Block: 100 * time.Millisecond, RetryMin: 20 * time.Millisecond, RetryMax: 50 * time.Millisecond, MaxDeliveries: 4},
			Handler: h,
		}},
	}
}

// deliveries is a handler that stores its deliveries in order.
type deliveries struct {
	mu  sync.Mutex
	all []evtlog.Delivery
}

func (d *deliveries) handle(_ context.Context, x evtlog.Delivery) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all = append(d.all, x)
	return nil
}

func (d *deliveries) ids() []evtid.ID {
	d.mu.Lock()
	defer d.mu.Unlock()
	var out []evtid.ID
	for _, x := range d.all {
		out = append(out, x.ID)
	}
	return out
}

func (d *deliveries) get(id evtid.ID) (found evtlog.Delivery, times int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, x := range d.all {
		if x.ID == id {
			found = x
			times++
		}
	}
	return found, times
}

// appendN appends n records and returns their IDs.
func appendN(t *testing.T, log *runtime.Stream, n int) []evtid.ID {
	t.Helper()
	var ids []evtid.ID
	for i := range n {
		id, err := log.Append(testContext(t), evtlog.F("v", fmt.Sprint(i)))
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	return ids
}

// simulateCrashedConsumer creates the group "g" as evtlog would, and leaves n entries pending for a
// consumer that is not running.
func simulateCrashedConsumer(t *testing.T, srv *redistest.Server, member string, n int) {
	t.Helper()
	if _, err := openRedisLog(t, srv).Group("g").Create(testContext(t), redislog.Oldest()); err != nil {
		t.Fatal(err)
	}
	srv.Do("XREADGROUP", "GROUP", "g", member, "COUNT", fmt.Sprint(n), "STREAMS", key, ">")
}

// agePending sets the idle time of pending entries to two hours, so that other consumers claim
// them.
func agePending(srv *redistest.Server, member string, ids []evtid.ID) {
	for _, id := range ids {
		srv.Do("XCLAIM", key, "g", member, "0", id.Entry(), "IDLE", fmt.Sprint(2*time.Hour.Milliseconds()), "JUSTID")
	}
}

func pending(srv *redistest.Server) string { return srv.Do("XPENDING", key, "g", "-", "+", "1") }

// nothingPending is the first line of an empty XPENDING reply.
const nothingPending = "*0"

func TestConsumerHandlesItsPendingEntriesFirst(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	ids := appendN(t, log, 30)
	simulateCrashedConsumer(t, srv, "m1", 10)
	var got deliveries
	start(t, consumerConfig(srv, "m1", got.handle))
	wait.For(t, "all handled", func() bool { return len(got.ids()) >= 30 && pending(srv) == nothingPending })
	if !slices.Equal(got.ids(), ids) {
		t.Errorf("handled %v, want the ten pending ones first and then the new ones, each once", got.ids())
	}
	first, _ := got.get(ids[0])
	last, _ := got.get(ids[29])
	if first.Attempts < 2 || last.Attempts != 1 {
		t.Errorf("attempts %d and %d; the first was delivered before, the last was not", first.Attempts, last.Attempts)
	}
}

func TestDeadPeerIsReclaimed(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	ids := appendN(t, log, 30)
	simulateCrashedConsumer(t, srv, "dead", 10)
	var got deliveries
	agePending(srv, "dead", ids[:10])
	start(t, consumerConfig(srv, "alive", got.handle))
	wait.For(t, "the dead peer's entries too", func() bool { return len(got.ids()) >= 30 && pending(srv) == nothingPending })
	handled := got.ids()
	slices.SortFunc(handled, evtid.ID.Compare)
	if !slices.Equal(handled, ids) {
		t.Errorf("handled %v", handled)
	}
}

func TestPoisonRecordDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	ids := appendN(t, log, 5)
	poison, panics := ids[1], ids[3]
	var got deliveries
	rt := start(t, consumerConfig(srv, "m", func(ctx context.Context, d evtlog.Delivery) error {
		switch d.ID {
		case poison:
			return errors.New("poison")
		case panics:
			panic("handler panics")
		}
		return got.handle(ctx, d)
	}))
	wait.For(t, "the others", func() bool { return len(got.ids()) == 3 })
	more := appendN(t, log, 5)
	wait.For(t, "the newer ones and both dead", func() bool {
		return len(got.ids()) == 8 && srv.Do("XLEN", key+".dead") == ":2" && pending(srv) == nothingPending
	})
	if want := []evtid.ID{ids[0], ids[2], ids[4]}; !slices.Equal(got.ids()[:3], want) || !slices.Equal(got.ids()[3:], more) {
		t.Errorf("handled %v", got.ids())
	}
	if h := rt.Health(); !h.OK() {
		t.Errorf("health %s after failing handlers: %+v", h.State, h.Components)
	}
}

func TestTrimmedPendingEntryComesFromTheArchive(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	store := openArchiveFile(t)
	writer, log := startWithStream(t, srv, runtime.StreamConfig{}) // no retention yet, because the consumers must read first
	ids := appendN(t, log, 20)
	stop(t, writer)
	simulateCrashedConsumer(t, srv, "m1", 5)
	simulateCrashedConsumer(t, srv, "dead", 5)
	agePending(srv, "dead", ids[5:10])
	_, log = startWithStream(t, srv, runtime.StreamConfig{Retention: evtlog.KeepLast(3), Archive: store, Durability: runtime.Batch(10_000)})
	if err := log.ArchiveAndTrim(testContext(t)); err != nil {
		t.Fatal(err)
	}
	if n := srv.Do("XLEN", key); n != ":3" {
		t.Fatalf("%s entries are in Redis", n)
	}
	var got deliveries
	start(t, consumerConfig(srv, "m1", got.handle))
	wait.For(t, "all, trimmed or not", func() bool {
		seen := map[evtid.ID]bool{}
		for _, id := range got.ids() {
			seen[id] = true
		}
		return len(seen) == 20 && pending(srv) == nothingPending
	})
	for i, id := range ids {
		d, _ := got.get(id)
		if v, _ := d.Get("v"); v != fmt.Sprint(i) {
			t.Errorf("%s was delivered with %q", id, v)
		}
		if archived := d.Source == evtlog.Archived; archived != (i < 17) {
			t.Errorf("record %d came from %s", i, d.Source)
		}
	}
}
