package streamconsumer

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// hanging returns a handler that never ends the delivery of id before release is closed.
func hanging(id evtid.ID, release chan struct{}) *journal {
	return &journal{then: func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == id {
			<-release
		}
		return nil
	}}
}

// A handler that hangs holds only its own entry: another member gets the others that were
// read with it, as if they had never been delivered.
func TestHangingHandlerHoldsOnlyItsEntry(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, release := w.append(10), make(chan struct{})
	stuck := hanging(ids[0], release)
	a := w.start("a", stuck.handle)
	a.awaitHeld(1, 9)
	a.hang()
	var peer journal
	w.start("b", peer.handle)
	wait.For(t, "the other nine are handled", func() bool { return len(w.pending()) == 1 })
	handled := peer.ids()
	slices.SortFunc(handled, evtid.ID.Compare)
	equalIDs(t, "handled by the peer", handled, ids[1:])
	for _, d := range peer.deliveries() {
		if d.Attempts != 1 {
			t.Errorf("Attempts of %s = %d, want 1: no handler had it before", d.ID, d.Attempts)
		}
	}
	if p := w.pending(); p[0].ID != ids[0] || p[0].Consumer != "a" || a.Stats().Running != 1 {
		t.Errorf("pending = %+v, Stats = %+v", p, a.Stats())
	}
	later := w.append(3)
	wait.For(t, "new entries are handled too", func() bool { return peer.times(later[2]) == 1 })
	close(release)
	w.settle()
	equalIDs(t, "handled where it hung", stuck.ids()[:1], ids[:1])
}

// With a free worker the others stay here, and new entries come at once.
func TestHangingHandlerLeavesTheOtherWorkers(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, release := w.append(10), make(chan struct{})
	stuck := hanging(ids[0], release)
	w.start("a", stuck.handle, withWorkers(2))
	wait.For(t, "the others are handled", func() bool { return len(w.pending()) == 1 })
	later := w.append(1)
	wait.For(t, "a new one is handled", func() bool { return stuck.times(later[0]) == 1 })
	close(release)
	w.settle()
}

// Alone in its group, a member with a handler slower than MinIdle gets through all the same,
// and each entry is delivered once.
func TestSlowHandlerAloneInItsGroup(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(6)
	var calls turnstile
	j := journal{then: calls.handle}
	m := w.start("a", j.handle, with(func(c *Config) { c.MaxDeliveries = 2 }))
	for _, id := range ids {
		calls.await(t, "the next entry", id)
		m.hang()
		m.awaitHeld(1, 0)
		calls.end(nil, id)
	}
	w.settle()
	equalIDs(t, "handled, in order", j.ids(), ids)
	for _, d := range j.deliveries() {
		if d.Attempts != 1 {
			t.Errorf("Attempts of %s = %d, want 1", d.ID, d.Attempts)
		}
	}
}

// The entries behind a slow handler are released. If no other member takes them, they still come
// before newer ones.
func TestOrderIsKeptAfterAHandlerSlowerThanMinIdle(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, release := w.append(3), make(chan struct{})
	j := hanging(ids[0], release)
	m := w.start("a", j.handle)
	m.awaitHeld(1, 2)
	m.hang()
	m.awaitHeld(1, 0)
	ids = append(ids, w.append(3)...)
	close(release)
	w.settle()
	equalIDs(t, "handled", j.ids(), ids)
}

func TestFailedCheckOfOwnershipSkipsNoEntry(t *testing.T) {
	t.Parallel()
	var j journal
	var checks atomic.Int32
	m := newMember(t.Context(), t.Context(), &Consumer{cfg: Config{Name: "a", Handler: j.handle}.withDefaults(), ports: ports{rnd: func() float64 { return 0 }}})
	m.workers.confirm = func(context.Context) error {
		if checks.Add(1) == 1 {
			return errors.New("connection reset")
		}
		return nil
	}
	m.workers.add(unconfirmed(tids(1, 2)))
	m.awaitHandlers()
	equalIDs(t, "handled", j.ids(), tids(1, 2))
}

// unconfirmed returns deliveries whose ownership has to be checked before they start.
func unconfirmed(ids []evtid.ID) []*delivery {
	run := make([]*delivery, len(ids))
	for i, id := range ids {
		run[i] = &delivery{}
		run[i].entry.ID = id
	}
	return run
}
