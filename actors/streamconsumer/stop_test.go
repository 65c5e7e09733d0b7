package streamconsumer

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/internal/testing/supervisetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestStopOfAParkedMemberTakesNoTime(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var j journal
	m := w.start("a", j.handle, func(c *Config, p *ports) { c.Block = time.Hour })
	<-m.ready
	wait.For(t, "a read waits", func() bool { return w.blockedClients() == 1 })
	if err := m.halt(); err != nil {
		t.Errorf("got %v", err)
	}
}

// A stop waits for the running handler, acknowledges its entry, and leaves the rest of the
// batch pending.
func TestStopFinishesTheRunningHandler(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(5)
	began := make(chan struct{})
	causes := make(chan error, 1)
	j := journal{}
	j.then = func(ctx context.Context, d evtlog.Delivery) error {
		if d.ID != ids[1] {
			return nil
		}
		close(began)
		<-ctx.Done()
		causes <- context.Cause(ctx)
		return supervise.Wait(context.WithoutCancel(ctx), 2*besideHandlers)
	}
	m := w.start("a", j.handle)
	<-began
	if err := m.halt(); err != nil {
		t.Errorf("got %v", err)
	}
	if err := <-causes; !errors.Is(err, evtlog.ErrStopped) {
		t.Errorf("cause = %v, want ErrStopped", err)
	}
	equalIDs(t, "handled", j.ids(), ids[:2])
	left := w.pending()
	if len(left) != 3 || left[0].ID != ids[2] {
		t.Errorf("pending = %v, want the three that were not offered", left)
	}
	if s := m.Stats(); s.Acked != 2 {
		t.Errorf("Stats.Acked = %d, want 2", s.Acked)
	}
	var second journal
	w.start("a", second.handle)
	w.settle()
	equalIDs(t, "after the restart", second.ids(), ids[2:])
}

// A handler that gives up because of the stop has not failed.
func TestStopIsNoFailureOfTheEntry(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.append(1)
	began := make(chan struct{})
	j := journal{then: func(ctx context.Context, _ evtlog.Delivery) error {
		close(began)
		<-ctx.Done()
		return context.Cause(ctx)
	}}
	m := w.start("a", j.handle, with(func(c *Config) { c.MaxDeliveries = 1 }))
	<-began
	m.halt()
	if s := m.Stats(); s.Failed != 0 || s.Dead != 0 {
		t.Errorf("Stats = %+v", s)
	}
	if len(w.pending()) != 1 {
		t.Errorf("pending = %v, want the entry", w.pending())
	}
}

// Stopped under load, at any moment, nothing that was handled is delivered again.
func TestStopUnderLoadRepeatsNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(600)
	var j journal
	for range 12 {
		m := w.start("a", j.handle, with(func(c *Config) { c.Count = 10 }))
		seen := j.len()
		wait.For(t, "some are handled", func() bool { return j.len() >= seen+15 || j.len() == len(ids) })
		if err := m.halt(); err != nil {
			t.Fatal(err)
		}
	}
	w.start("a", j.handle)
	w.settle()
	equalIDs(t, "handled, each once and in order", j.ids(), ids)
}

func TestStopWhileTheServerIsGone(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var j journal
	m := w.start("a", j.handle)
	<-m.ready
	w.server.Kill()
	wait.For(t, "it has noticed", func() bool { return m.Stats().Reconnects > 0 })
	if err := m.halt(); err != nil {
		t.Errorf("got %v", err)
	}
}

func TestLifecycle(t *testing.T) {
	w := newWorld(t)
	supervisetest.StressRunner(t, func() supervise.Spec {
		c, err := New(Config{
			Stream: w.stream, Group: testGroup, Name: "a", Start: evtlog.FromHead,
			Handler: func(context.Context, evtlog.Delivery) error { return nil },
		}, w.log, w.dead)
		if err != nil {
			t.Fatal(err)
		}
		return c.Spec()
	})
}
