package streamconsumer

import (
	"context"
	"errors"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// A pause lets the running delivery finish, acknowledges it, gives the rest of the batch back,
// and reads nothing more. After Resume, the released entries that no other member has taken
// come first.
func TestPauseAndResume(t *testing.T) {
	t.Parallel()
	for name, opt := range map[string]option{"one worker": withWorkers(1), "ordered": ordered(2)} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			ids := w.append(4)
			began, release := make(chan struct{}), make(chan struct{})
			j := journal{then: func(ctx context.Context, d evtlog.Delivery) error {
				if d.ID == ids[0] {
					close(began)
					<-release
				}
				return nil
			}}
			m := w.start("a", j.handle, opt)
			<-began
			m.setPaused(true)
			m.setPaused(true)
			if m.Stats().Paused {
				t.Error("at rest while a handler runs")
			}
			close(release)
			wait.For(t, "it rests", func() bool { return m.Stats().Paused })
			late := w.append(1)
			if p := w.pending(); len(p) != 3 || p[0].Idle < m.cfg.MinIdle || j.len() != 1 {
				t.Errorf("pending %+v after %d deliveries, want three given back, 1", p, j.len())
			}
			if s := m.Stats(); s.Acked != 1 || s.Queued != 0 || s.Running != 0 {
				t.Errorf("Stats = %+v", s)
			}
			m.setPaused(false)
			w.settle()
			equalIDs(t, "handled", j.ids(), append(ids, late...))
			if m.Stats().Paused {
				t.Error("still at rest")
			}
		})
	}
}

// setPaused changes the group's pause, and returns once the actor has checked it.
func (m *testMember) setPaused(paused bool) {
	<-m.ready
	ctx := wait.Context(m.t)
	if err := errors.Join(m.world.log.SetPaused(ctx, testGroup, paused), supervise.Ask[pauseChanged](ctx, m.component())); err != nil {
		m.t.Fatal(err)
	}
}

// A pause by another process holds for a restarted member and for a new one.
func TestPauseOutlivesARestart(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var j journal
	a := w.start("a", j.handle)
	<-a.ready
	w.server.Do("SADD", w.stream.Paused(), testGroup)
	wait.For(t, "it rests", func() bool { return a.Stats().Paused })
	w.append(1)
	before := a.current.Load()
	before.self.Component.Restart(errors.New("by the test"))
	b := w.start("b", j.handle)
	wait.For(t, "both rest", func() bool {
		return b.Stats().Paused && a.current.Load() != before && errors.Is(a.system.Tree()[0].Err, evtlog.ErrPaused)
	})
	if err := errors.Join(b.halt(), b.SyncPause(wait.Context(t)), a.SyncPause(wait.Context(t))); err != nil || j.len() != 0 {
		t.Errorf("handled %v, %v", j.ids(), err)
	}
	w.server.Do("DEL", w.stream.Paused())
	w.settle()
}

// A pause at any moment loses no entry.
func TestPausesAtRandomMomentsForgetNothing(t *testing.T) {
	t.Parallel()
	for name, opt := range map[string]option{"one worker": withWorkers(1), "four workers": withWorkers(4), "ordered": ordered(4)} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			ids := w.appendKeys(500, 8)
			var g gauge
			var j journal
			m := w.start("a", func(ctx context.Context, d evtlog.Delivery) error {
				defer g.enter(d.ID)()
				if d.Attempts == 1 && d.ID.Snowflake()%7 == 0 {
					return errors.New("later")
				}
				return j.handle(ctx, d)
			}, opt, with(func(c *Config) { c.Count = 20 }))
			for last := 0; !w.allDone(ids[len(ids)-1]); {
				m.setPaused(true)
				if last%3 == 0 {
					wait.For(t, "it rests", func() bool { return m.Stats().Paused })
				}
				m.setPaused(false)
				seen := j.len()
				wait.For(t, "it continues", func() bool { return j.len() > seen || w.allDone(ids[len(ids)-1]) })
				last++
			}
			handled := map[evtid.ID]bool{}
			for _, id := range j.ids() {
				handled[id] = true
			}
			if len(handled) != len(ids) || j.len() != len(ids) || g.overlaps() {
				t.Errorf("%d of %d handled in %d deliveries, overlap %v", len(handled), len(ids), j.len(), g.overlaps())
			}
		})
	}
}
