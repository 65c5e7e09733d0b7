package activity

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Monitor is the actor that checks an active stream for changes once a second. It is degraded while
// Redis is away. While the stream is idle it sleeps, and the [IdleMonitor] makes the checks.
type Monitor struct {
	Log     *redislog.Log
	Tracker *Tracker
	// KeepFor is the age at which records are due to be trimmed, or zero.
	KeepFor time.Duration
	// Source is set for a dead stream. Its monitor sleeps with the actors of that stream.
	Source *Tracker
	// Prune makes the monitor prune the index of keys after each trim, by whichever program.
	Prune bool

	mu   sync.Mutex
	last state

	// Only the actor uses the fields below.

	checks int
	// pruned is the oldest record at the last pruning.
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
	sleepsWith := cmp.Or(m.Source, m.Tracker)
	return sleepsWith.AsleepIfEmpty(sleepsWith.Periodic("monitor", m.check))
}

// ReadState reads the state with which the first check compares. Without it, that is a stream that does
// not exist. Call it after Spec.
func (m *Monitor) ReadState(ctx context.Context) {
	summary, err := m.Log.Summary(ctx)
	m.remember(summary)
	if err != nil {
		m.Tracker.Touch()
	}
}

func (m *Monitor) check(ctx context.Context) error {
	summary, err := m.Log.Summary(ctx)
	changed := m.remember(summary)
	m.checks++
	if err != nil || changed {
		m.Tracker.Touch()
	} else if m.Source != nil && m.checks%checksPerPass == 0 {
		m.Tracker.wake()
	}
	if err != nil || !m.Prune || summary.First == m.pruned {
		return err
	}
	if err := m.Log.PruneIndex(ctx); err != nil {
		return err
	}
	m.pruned = summary.First
	return nil
}

// remember stores the state, and reports whether it is another one.
func (m *Monitor) remember(summary redislog.Summary) (changed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before := m.last
	m.last = m.stateOf(summary)
	return m.last != before
}

// differs reports whether remember would find a change.
func (m *Monitor) differs(summary redislog.Summary) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.stateOf(summary) != m.last
}

func (m *Monitor) stateOf(summary redislog.Summary) state {
	s := state{Summary: summary, restarts: m.Log.Restarts()}
	if m.KeepFor > 0 {
		s.firstDue = time.Since(summary.First.Time()) > m.KeepFor
		s.lastDue = time.Since(summary.Last.Time()) > m.KeepFor
	}
	return s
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

const (
	// checksPerPass is the number of checks, one a second, after which the actors of an idle stream
	// run one pass. It finds what the stream does not show, such as an archive that is away.
	checksPerPass = 60
	// passesPerCheck limits these passes for all streams together. If more are due, the streams take turns.
	passesPerCheck = 5
)

// IdleMonitor is the actor that checks all idle streams of a runtime once a second, in few round trips. If one
// has changed or cannot be read, it wakes that stream's actors. They report the errors. Its methods are safe
// for concurrent use.
type IdleMonitor struct {
	Client *redislog.Client

	mu sync.Mutex
	// streams begins with the one whose last pass is the oldest.
	streams []*watched
}

// watched is an open stream.
type watched struct {
	*Monitor
	open context.Context
	// checks counts the checks since the last pass. Only the actor uses it.
	checks int
}

// Spec returns the actor, called "redis/idlemonitor".
func (m *IdleMonitor) Spec() supervise.Spec {
	return supervise.Periodic("redis/idlemonitor", time.Second, func(ctx context.Context) error {
		m.check(ctx)
		return nil
	})
}

// Add checks a stream, whenever it is idle, until open ends.
func (m *IdleMonitor) Add(open context.Context, stream *Monitor) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.streams = append(m.streams, &watched{Monitor: stream, open: open})
}

// Streams returns the number of streams. A closed one counts until the next check.
func (m *IdleMonitor) Streams() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.streams)
}

func (m *IdleMonitor) check(ctx context.Context) {
	idle, due := m.next()
	logs := make([]*redislog.Log, len(idle))
	for i, s := range idle {
		logs[i] = s.Log
	}
	for i, result := range m.Client.Summaries(ctx, logs) {
		if s := idle[i]; result.Err != nil || s.differs(result.Summary) {
			s.Tracker.Touch()
		}
	}
	for _, s := range due {
		s.Tracker.wake()
	}
}

// next counts a check. It returns the streams that are due for a pass, and the other idle ones.
func (m *IdleMonitor) next() (idle, due []*watched) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	others := m.streams[:0]
	idle = make([]*watched, 0, len(m.streams))
	for _, s := range m.streams {
		if s.open.Err() != nil {
			continue
		}
		s.checks++
		isIdle := s.Tracker.isIdle(now)
		if isIdle && s.checks >= checksPerPass && len(due) < passesPerCheck {
			s.checks = 0
			due = append(due, s)
			continue
		}
		others = append(others, s)
		if isIdle {
			idle = append(idle, s)
		}
	}
	others = append(others, due...)
	m.streams = slices.Delete(m.streams, len(others), len(m.streams))
	return idle, due
}
