package streamconsumer

import (
	"context"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// A handler turns slow while the next read is under way. The entries of that read are renewed,
// the acknowledgements do not wait for the handler, and no entry is run by two members.
func TestHandlerTurnsSlowWhileReadingAhead(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(20)
	release := make(chan struct{})
	var running gauge
	j := journal{then: func(_ context.Context, d evtlog.Delivery) error {
		defer running.enter(d.ID)()
		if d.ID == ids[7] {
			<-release
		}
		return nil
	}}
	calls := countingReads()
	m := w.start("a", j.handle, calls.option, alwaysQuick, func(c *Config, p *ports) { c.Count, p.claimEvery = 5, never })
	var held []evtid.ID
	wait.For(t, "seven are acknowledged, and it has received what it has read ahead", func() bool {
		s := m.Stats()
		held = pendingIDs(w.pending())
		return s.Acked == 7 && s.Running == 1 && s.Queued >= 4 && len(held) == 1+s.Queued
	})
	if calls.ahead.Load() == 0 {
		t.Error("nothing was read ahead, so this test shows nothing")
	}
	m.wantRenewed(held...)
	w.startPeer(j.handle)
	close(release)
	w.settle()
	if running.overlaps() {
		t.Error("an entry was handled by two members at a time")
	}
	for i, id := range ids {
		if got := j.times(id); got != 1 {
			t.Errorf("entry %d was handled %d times, want once", i, got)
		}
	}
	if s := m.Stats(); s.Reconnects != 0 || s.Failed != 0 {
		t.Errorf("Stats = %+v, want no reconnect", s)
	}
}

// What was read ahead and not offered when the consumer stops stays pending, and
// what was handled is acknowledged behind it on the wire.
func TestStopWhileReadingAhead(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(20)
	j := journal{}
	reached := make(chan struct{})
	j.then = func(ctx context.Context, d evtlog.Delivery) error {
		if d.ID == ids[7] {
			close(reached)
			<-ctx.Done()
		}
		return nil
	}
	calls := countingReads()
	m := w.start("a", j.handle, calls.option, alwaysQuick, func(c *Config, p *ports) { c.Count, p.claimEvery = 5, time.Hour })
	<-reached
	if calls.ahead.Load() == 0 {
		t.Fatal("nothing was read ahead, so this test shows nothing")
	}
	if err := m.halt(); err != nil {
		t.Errorf("got %v", err)
	}
	equalIDs(t, "handled", j.ids(), ids[:8])
	var left []evtid.ID
	for _, e := range w.pending() {
		left = append(left, e.ID)
	}
	if len(left) < 7 {
		t.Errorf("%d entries are pending, want the rest of the batch and what was read ahead", len(left))
	}
	equalIDs(t, "pending", left, ids[8:8+min(len(left), 12)])
	if s := m.Stats(); s.Acked != 8 || s.NotOwned != 0 {
		t.Errorf("Stats = %+v, want 8 acked", s)
	}
}

// After a crash, at most three batches are redelivered, also if the handler is quick: the one
// that is being handled and two prefetched ones.
func TestReadingAheadIsBounded(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(60)
	reached, release := make(chan struct{}), make(chan struct{})
	j := journal{}
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[32] {
			close(reached)
			<-release
		}
		return nil
	}
	calls := countingReads()
	w.start("a", j.handle, calls.option, alwaysQuick, func(c *Config, p *ports) { c.Count, p.claimEvery = 5, time.Hour })
	<-reached
	if calls.ahead.Load() == 0 {
		t.Error("nothing was read ahead, so this test shows nothing")
	}
	// The server works on what was asked of it without the member.
	wait.For(t, "the replies are there", func() bool { return len(w.pending()) > 5 })
	if n := len(w.pending()); n > 15 {
		t.Errorf("%d entries are pending with batches of 5, want 15 at most", n)
	}
	close(release)
	w.settle()
}

// alwaysQuick makes a member read ahead however busy the machine is.
func alwaysQuick(_ *Config, p *ports) { p.quickBelow = time.Hour }
