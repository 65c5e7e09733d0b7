package activity

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Monitor is the actor that checks an active stream for changes once a second. It is reported as
// degraded while Redis is unavailable, and while the stream's IDs are far ahead of the clock. While the
// stream is idle, the Monitor sleeps and the [IdleMonitor] takes over.
type Monitor struct {
	Log     *redislog.Log
	Tracker *Tracker
	// KeepFor is the stream's retention period, or zero. A record that reaches this age counts as a
	// change, so that the actors wake up to trim it.
	KeepFor time.Duration
	// Source is set only for a dead-letter stream, to the tracker of the original stream. The
	// monitor stays awake while the original stream is active, because dead letters may arrive
	// then.
	Source *Tracker
	// Prune makes the monitor remove trimmed records from the key index, no matter which Redis
	// client trimmed them. The monitor then also deletes the cache of last IDs when memory is short.
	Prune bool

	mu   sync.Mutex
	last state

	// Only the actor uses the fields below.

	checks int
	// prunedBefore is the ID of the oldest record in Redis when the index was last pruned.
	prunedBefore evtid.ID
}

// state contains the values whose change makes a stream active.
type state struct {
	redislog.Summary
	restarts int64
	// These are true if the oldest or the newest record is older than KeepFor.
	firstDue, lastDue bool
}

// Init makes the monitor ignore the restarts of Redis that have already happened. Call Init before
// the monitor is shared with an actor or with the [IdleMonitor].
func (m *Monitor) Init() *Monitor {
	m.last.restarts = m.Log.Restarts()
	return m
}

// Spec returns the actor, called "monitor".
func (m *Monitor) Spec() supervise.Spec {
	sleepsWith := cmp.Or(m.Source, m.Tracker)
	return sleepsWith.AsleepIfEmpty(sleepsWith.Periodic("monitor", m.check))
}

// ReadState reads the baseline for the first check. Without this call, any existing stream counts
// as changed at the first check.
func (m *Monitor) ReadState(ctx context.Context) {
	summary, err := m.Log.Summary(ctx)
	m.updateState(summary)
	if err != nil {
		m.Tracker.Touch()
	}
}

func (m *Monitor) check(ctx context.Context) error {
	summary, err := m.Log.Summary(ctx)
	changed := m.updateState(summary)
	m.checks++
	if err != nil {
		m.Tracker.Touch()
		return err
	}
	if changed {
		m.Tracker.Touch()
	} else if m.Source != nil && m.checks%checksPerCycle == 0 {
		m.Tracker.wake()
	}
	if err := m.prune(ctx, summary); err != nil {
		return err
	}
	return m.checkClock(ctx, summary.Last)
}

// aheadLimit is how far a stream's IDs may be ahead of the Redis clock before the stream is degraded.
const aheadLimit = time.Minute

// checkClock returns an error if the stream's last ID is far ahead of the Redis clock. IDs never
// decrease, so every new record then has a future timestamp, even if the clock is correct by now.
func (m *Monitor) checkClock(ctx context.Context, last evtid.ID) error {
	if last.IsZero() {
		return nil
	}
	now, err := m.Log.Time(ctx)
	if err != nil {
		return err
	}
	if last.Time().Sub(now) <= aheadLimit {
		return nil
	}
	return WaitingError{Reason: fmt.Errorf("the IDs of %s have reached %s, far ahead of the Redis clock, so delays, expiry and reads by time are wrong for new records; "+
		`correct the clock if it is slow, or see "Record timestamps are wrong" in docs/operate/monitoring.md`, m.Log.Stream(), last.Time().UTC().Format("2006-01-02 15:04 MST"))}
}

// prune does the work of [Monitor.Prune].
func (m *Monitor) prune(ctx context.Context, summary redislog.Summary) error {
	if !m.Prune {
		return nil
	}
	if err := m.Log.EvictLastIDs(ctx); err != nil {
		return err
	}
	if summary.First == m.prunedBefore {
		return nil
	}
	if err := m.Log.PruneIndex(ctx); err != nil {
		return err
	}
	m.prunedBefore = summary.First
	return nil
}

// updateState stores the stream's state and reports whether it has changed.
func (m *Monitor) updateState(summary redislog.Summary) (changed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before := m.last
	m.last = m.stateOf(summary)
	return m.last != before
}

// hasChanged compares summary with the stored state, without updating that state.
func (m *Monitor) hasChanged(summary redislog.Summary) bool {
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

// Periodic returns an actor that calls cycle through [Tracker.Run] once a second. The actor is
// ready after the first call.
func (t *Tracker) Periodic(name string, cycle func(context.Context) error) supervise.Spec {
	type tick struct{}
	return supervise.Spec{Name: name, New: func(self *supervise.Self) actor.Actor {
		return actor.ReceiveFunc(func(ctx actor.Context) {
			switch ctx.Message().(type) {
			case *actor.Started, tick:
				t.Run(self, time.Second, tick{}, func() error {
					err := cycle(self.Context())
					self.Ready()
					return err
				})
			}
		})
	}}
}

const (
	// checksPerCycle is the number of checks after which the actors of an idle stream run one cycle
	// anyway. That cycle detects problems that are invisible in Redis, such as an unavailable
	// archive.
	checksPerCycle = 60
	// cyclesPerCheck limits how many streams are woken for such a cycle per check. The remaining
	// streams wait for their turn.
	cyclesPerCheck = 5
)

// IdleMonitor is the actor that checks all idle streams of a runtime once a second, with pipelined
// commands. If a stream has changed or cannot be read, IdleMonitor wakes that stream's actors,
// which then report any error. Its methods are safe for concurrent use.
type IdleMonitor struct {
	Client *redislog.Client

	mu sync.Mutex
	// streams is ordered by the time of the last periodic wake-up, oldest first.
	streams []*watchedStream
}

type watchedStream struct {
	*Monitor
	open context.Context
	// checks counts the checks since the last periodic wake-up. Only the actor uses it.
	checks int
}

// Spec returns the actor, called "redis/idlemonitor".
func (m *IdleMonitor) Spec() supervise.Spec {
	return supervise.Periodic("redis/idlemonitor", time.Second, func(ctx context.Context) error {
		m.check(ctx)
		return nil
	})
}

// Add registers a stream. The stream is unregistered when the context open ends.
func (m *IdleMonitor) Add(open context.Context, stream *Monitor) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.streams = append(m.streams, &watchedStream{Monitor: stream, open: open})
}

// Streams returns the number of registered streams. A closed stream is counted until the next
// check.
func (m *IdleMonitor) Streams() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.streams)
}

func (m *IdleMonitor) check(ctx context.Context) {
	idle, due := m.planCheck()
	logs := make([]*redislog.Log, len(idle))
	for i, s := range idle {
		logs[i] = s.Log
	}
	for i, result := range m.Client.Summaries(ctx, logs) {
		s := idle[i]
		unchanged := result.Err == nil && !s.hasChanged(result.Summary)
		if !unchanged {
			s.Tracker.Touch()
		}
	}
	for _, s := range due {
		s.Tracker.wake()
	}
}

// planCheck divides the idle streams into those to check and those that are due for their periodic
// wake-up. It moves the due streams to the end of the list, and removes closed streams.
func (m *IdleMonitor) planCheck() (idle, due []*watchedStream) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	others := m.streams[:0]
	idle = make([]*watchedStream, 0, len(m.streams))
	for _, s := range m.streams {
		if s.open.Err() != nil {
			continue
		}
		s.checks++
		isIdle := s.Tracker.isIdle(now)
		if isIdle && s.checks >= checksPerCycle && len(due) < cyclesPerCheck {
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
