package streamconsumer

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/supervisetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// The panic comes while five records are handled and not acknowledged, one is in its handler, and
// the others are queued.
func TestPanicCausesNoLossOrRedelivery(t *testing.T) {
	t.Parallel()
	for _, where := range []string{"Receive", "loop"} {
		t.Run(where, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			ids := w.append(20)
			var j journal
			var hangs, inLoop atomic.Bool
			m := w.start("", func(ctx context.Context, d evtlog.Delivery) error {
				if d.ID == ids[5] && !hangs.Swap(true) {
					inLoop.Store(where == "loop")
					<-ctx.Done()
					return ctx.Err()
				}
				return j.handle(ctx, d)
			}, func(c *Config, p *ports) {
				dial := p.dial
				p.dial = func(ctx context.Context, name string) (groupReader, error) {
					r, err := dial(ctx, name)
					return panickingReader{r, &inLoop}, err
				}
			})
			wait.For(t, "the handler", hangs.Load)
			component := m.component()
			if where == "Receive" {
				component.Send(supervisetest.Panic{})
			}
			w.settle()
			equalIDs(t, "handled", j.ids(), ids)
			if n := component.Node(); n.Restarts != 1 || !errors.As(n.Err, new(*supervise.PanicError)) || m.Stats().Drained != 15 {
				t.Errorf("%+v, %+v", n, m.Stats())
			}
		})
	}
}

type panickingReader struct {
	groupReader
	armed *atomic.Bool
}

func (r panickingReader) FlushAcks() error {
	if r.armed.Swap(false) {
		panic("in the loop")
	}
	return r.groupReader.FlushAcks()
}

// sendsOnly fails if the server gets other commands than those of every, or gets one more often
// than once per its interval, from now until done. A timer can be late but never early, so the limit
// holds on a busy machine too.
func (w *world) sendsOnly(every map[string]time.Duration, done func() bool) {
	w.t.Helper()
	began := time.Now()
	w.server.Do("CONFIG", "RESETSTAT")
	wait.For(w.t, "the end of the count", done)
	calls := w.server.Calls()
	window := time.Since(began)
	delete(calls, "config|resetstat")
	// The pool opens a second connection when two commands overlap for the first time.
	every["client|setname"] = time.Hour
	delete(calls, "info")
	const edges = 2 // one was due before the window, and the next can follow at once
	for command, n := range calls {
		if interval, ok := every[command]; !ok || n > int(window/interval)+edges {
			w.t.Errorf("%s was sent %d times in %s; all commands: %v", command, n, window, calls)
		}
	}
}

// With the defaults, a read waits for a second, so the reads are this test's clock.
func TestIdleMemberSendsFewCommandsButStillClaims(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var j journal
	calls := countingReads()
	m := w.start("a", j.handle, calls.option, with(func(c *Config) { c.Block, c.MinIdle = 0, 0 }))
	wait.For(t, "the first skipped check", func() bool { return calls.idleChecks.Load() >= 2 })
	last := calls.newReads.Load() + 6
	// This is 2.7 commands a second. A member without a name adds 0.3 for its lease.
	w.sendsOnly(map[string]time.Duration{
		"xreadgroup":   750 * time.Millisecond, // each check can cut one read short
		"sunion":       time.Second,
		"xinfo|groups": 3 * time.Second,
	}, func() bool { return calls.newReads.Load() >= last })
	if s := m.Stats(); s.Reconnects != 0 {
		t.Errorf("Stats = %+v", s)
	}
	// A peer has released a record, which no read of this member shows.
	id, reads := tid(1), calls.newReads.Load()
	w.server.Do("EVAL", `redis.call('XADD', KEYS[1], ARGV[2], 'n', 1)
		redis.call('XGROUP', 'SETID', KEYS[1], ARGV[1], '$')
		return #redis.call('XCLAIM', KEYS[1], ARGV[1], 'peer', 0, ARGV[2], 'IDLE', 60000, 'FORCE')`, "1", w.stream.Key(), testGroup, id.Entry())
	wait.For(t, "the take-over", func() bool { return j.times(id) == 1 })
	if n := calls.newReads.Load() - reads; n > maxSkips {
		t.Errorf("taken over after %d reads", n)
	}
}

// A pause lets the running delivery finish, acknowledges it, gives the rest of the batch back,
// and reads nothing more. After Resume, the released records that no other member has taken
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
	if err := errors.Join(m.world.log.Group(testGroup).SetPaused(ctx, paused), supervise.Ask[pauseChanged](ctx, m.component())); err != nil {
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
	w.server.Do("SADD", redislog.PausedKey(w.stream), testGroup)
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
	w.server.Do("DEL", redislog.PausedKey(w.stream))
	w.settle()
}

// A pause at any moment loses no record.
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
			}, opt, with(func(c *Config) { c.FetchSize = 20 }))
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

func TestStopInterruptsBlockedRead(t *testing.T) {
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

// A stop waits for the running handler, acknowledges its record, and leaves the rest of the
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
		return supervise.Wait(context.WithoutCancel(ctx), 2*blockWhileHandling)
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
func TestStopIsNoFailureOfTheRecord(t *testing.T) {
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
		t.Errorf("pending = %v, want the record", w.pending())
	}
}

// Stopped under load, at any moment, nothing that was handled is delivered again.
func TestStopUnderLoadCausesNoRedelivery(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(600)
	var j journal
	for range 12 {
		m := w.start("a", j.handle, with(func(c *Config) { c.FetchSize = 10 }))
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
			Stream: w.stream, Group: testGroup, Name: "a", Start: evtlog.FromOldest,
			Handler: func(context.Context, evtlog.Delivery) error { return nil },
		}, w.log, w.dead)
		if err != nil {
			t.Fatal(err)
		}
		return c.Spec()
	})
}
