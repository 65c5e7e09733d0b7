package streamconsumer

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

func TestFromHeadDeliversWhatIsThere(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(250)
	var j journal
	m := w.start("a", j.handle)
	w.settle()
	ids = append(ids, w.append(3)...)
	w.settle()
	equalIDs(t, "order", j.ids(), ids)
	for _, d := range j.deliveries() {
		if d.Attempts != 1 || d.Group != testGroup || d.Stream.String() != "cm/feed" || d.Source != evtlog.Live {
			t.Fatalf("delivery = %+v", d)
		}
	}
	if v, _ := j.deliveries()[7].Get("n"); v != "7" {
		t.Errorf("field n = %q, want 7", v)
	}
	if err := m.halt(); err != nil {
		t.Errorf("got %v, want nil after a stop", err)
	}
	if left := w.pending(); len(left) != 0 {
		t.Errorf("pending after a clean stop: %v", left)
	}
	if s := m.Stats(); s.Delivered != 253 || s.Acked != 253 || s.NotOwned != 0 || s.LastReply.IsZero() {
		t.Errorf("Stats = %+v", s)
	}
}

func TestFromNewLeavesOutWhatIsThere(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.append(5)
	var j journal
	m := w.start("a", j.handle, with(func(c *Config) { c.Start = evtlog.FromNew }))
	<-m.ready
	ids := w.append(3)
	w.settle()
	equalIDs(t, "handled", j.ids(), ids)
}

func TestAnExistingGroupGoesOnWhereItWas(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(4)
	var first, second journal
	m := w.start("a", first.handle)
	w.settle()
	m.halt()
	ids = append(ids, w.append(2)...)
	// Start says where a group is made, not where a member begins.
	w.start("b", second.handle, with(func(c *Config) { c.Start = evtlog.FromNew }))
	w.settle()
	equalIDs(t, "second member", second.ids(), ids[4:])
}

// A restart under the same name hands out what it left pending, in order, before
// anything new.
func TestRestartDrainsOwnPendingFirst(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(10)
	w.abandon("a", 7)
	var j journal
	m := w.start("a", j.handle, with(func(c *Config) { c.Count = 3 }))
	w.settle()
	equalIDs(t, "order", j.ids(), ids)
	var attempts []int
	for _, d := range j.deliveries() {
		attempts = append(attempts, d.Attempts)
	}
	if want := []int{2, 2, 2, 2, 2, 2, 2, 1, 1, 1}; !slices.Equal(attempts, want) {
		t.Errorf("attempts = %v, want %v", attempts, want)
	}
	if got := eventsOf[notice.Drained](m.events); len(got) != 1 || got[0].Entries != 7 || got[0].Consumer != "a" {
		t.Errorf("Drained = %+v, want one with 7 entries", got)
	}
}

// The pass over the own pending list takes one read per page and ends.
func TestDrainEndsAndIsPaged(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	old := w.append(95)
	w.abandon("a", 95)
	failing := errors.New("not now")
	j := journal{then: func(_ context.Context, d evtlog.Delivery) error {
		if d.Attempts == 2 {
			return failing
		}
		return nil
	}}
	calls := countingReads()
	m := w.start("a", j.handle, calls.option, with(func(c *Config) {
		c.Count = 10
		c.RetryMin, c.RetryMax = time.Hour, time.Hour
	}))
	w.settle(old...)
	if got := j.len(); got != 95 {
		t.Errorf("the pass offered %d entries, want each of 95 once", got)
	}
	if got := calls.pending.Load(); got > 95/10+1 {
		t.Errorf("the pass took %d reads, want at most pending/Count+1", got)
	}
	// Waiting for their backoff, they do not keep new ones away.
	ids := w.append(1)
	w.settle(old...)
	if s := m.Stats(); s.Waiting != 95 || j.times(ids[0]) != 1 {
		t.Errorf("Stats = %+v, want 95 waiting and the new entry handled", s)
	}
}

func TestEntryAppendedAfterReadyArrives(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var j journal
	m := w.start("a", j.handle, with(func(c *Config) { c.Start, c.Block = evtlog.FromNew, time.Hour }))
	<-m.ready
	ids := w.append(1)
	wait.For(t, "it arrives", func() bool { return j.len() == 1 })
	equalIDs(t, "arrived", j.ids(), ids)
}
