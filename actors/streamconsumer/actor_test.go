package streamconsumer

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/internal/testing/supervisetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// The panic comes while five entries are handled and not acknowledged, one is in its handler, and
// the others are queued.
func TestAPanicLosesAndRepeatsNothing(t *testing.T) {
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
func TestIdleMemberIsCheapAndAwake(t *testing.T) {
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
	// A peer has released an entry, which no read of this member shows.
	id, reads := tid(1), calls.newReads.Load()
	w.server.Do("EVAL", `redis.call('XADD', KEYS[1], ARGV[2], 'n', 1)
		redis.call('XGROUP', 'SETID', KEYS[1], ARGV[1], '$')
		return #redis.call('XCLAIM', KEYS[1], ARGV[1], 'peer', 0, ARGV[2], 'IDLE', 60000, 'FORCE')`, "1", w.stream.Key(), testGroup, id.Entry())
	wait.For(t, "the take-over", func() bool { return j.times(id) == 1 })
	if n := calls.newReads.Load() - reads; n > maxSkips {
		t.Errorf("taken over after %d reads", n)
	}
}
