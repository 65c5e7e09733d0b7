package activity

import (
	"context"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/supervise"
)

// checksPerPass is the number of checks, one a second, after which the actors of an idle stream
// run one pass. It finds what the stream does not show, such as an archive that is away.
const checksPerPass = 60

// Monitor is the actor that checks a stream for changes once a second. It is degraded while
// Redis is away.
type Monitor struct {
	Log     *redislog.Log
	Tracker *Tracker
	// KeepFor is the age at which records are due to be trimmed, or zero.
	KeepFor time.Duration
	// Source is set for a dead stream. Its monitor sleeps with the actors of that stream.
	Source *Tracker
	// Prune makes the monitor prune the index of keys after each trim, by whichever program.
	Prune bool

	last   state
	checks int
	// pruned is the oldest entry at the last pruning.
	pruned evtid.ID
}

// state is unchanged while a stream is idle.
type state struct {
	redislog.Summary
	restarts          int64
	firstDue, lastDue bool
}

// Spec returns the actor, called "monitor".
func (m *Monitor) Spec() supervise.Spec {
	m.last.restarts = m.Log.Restarts()
	return m.Source.Periodic("monitor", m.check)
}

func (m *Monitor) check(ctx context.Context) error {
	summary, err := m.Log.Summary(ctx)
	now := state{Summary: summary, restarts: m.Log.Restarts()}
	if m.KeepFor > 0 {
		now.firstDue, now.lastDue = time.Since(summary.First.Time()) > m.KeepFor, time.Since(summary.Last.Time()) > m.KeepFor
	}
	m.checks++
	if err != nil || now != m.last {
		m.Tracker.Touch()
	} else if m.checks%checksPerPass == 0 {
		m.Tracker.wake()
	}
	m.last = now
	if err == nil && m.Prune && summary.First != m.pruned {
		if err = m.Log.PruneIndex(ctx); err == nil {
			m.pruned = summary.First
		}
	}
	return err
}

// Periodic returns an actor that calls pass through [Tracker.Run] once a second. It is ready
// after the first call.
func (t *Tracker) Periodic(name string, pass func(context.Context) error) supervise.Spec {
	type tick struct{}
	return supervise.Spec{Name: name, New: func(self *supervise.Self) actor.Actor {
		return actor.ReceiveFunc(func(ctx actor.Context) {
			switch ctx.Message().(type) {
			case *actor.Started, tick:
				t.Run(self, time.Second, tick{}, func() error {
					err := pass(self.Context())
					self.Ready()
					return err
				})
			}
		})
	}}
}
