// Package monitor implements the actors "monitor" and "redis/idlemonitor", which detect changes to streams.
//
// The actors of an idle stream sleep (see package activity), but any Redis client can change the stream.
// A [Monitor] therefore polls its stream while that stream is active, and one [IdleMonitor] polls all idle
// streams in a batch. Both wake the stream's actors when they find a change.
package monitor

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Monitor is the actor that checks an active stream for changes once a second. It is reported as
// degraded while Redis is unavailable, and while the stream's IDs are far ahead of the clock. While the
// stream is idle, the Monitor sleeps and the [IdleMonitor] takes over.
type Monitor struct {
	Log     *redislog.Log
	Tracker *activity.Tracker
	// KeepFor is the stream's retention period, or zero. A record that reaches this age counts as a
	// change, so that the actors wake up to trim it.
	KeepFor time.Duration
	// Source is set only for a dead-letter stream, to the tracker of the original stream. The
	// monitor stays awake while the original stream is active, because dead letters may arrive
	// then.
	Source *activity.Tracker
	// Prune makes the monitor remove trimmed records from the key index, no matter which Redis
	// client trimmed them. The monitor then also deletes the cache of last IDs when memory is short.
	Prune bool
	// Refresh, if not nil, is called in each check, to read what a writer caches about the stream.
	Refresh func(context.Context) error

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

// beginIdle starts the stream in the idle state. Its actors sleep after their first cycle, or
// immediately if the stream is empty. The monitor reads the stream's state before they start, so
// that any later change wakes them.
func (m *Monitor) beginIdle(ctx context.Context) (deadEmpty bool) {
	empty, deadEmpty, err := m.Log.Empty(ctx)
	if err != nil { // the actors report it
		m.Tracker.Touch()
		return false
	}
	if empty {
		m.Tracker.MarkEmpty()
	} else {
		m.readState(ctx)
	}
	return deadEmpty
}

// readState reads the baseline for the first check. Without this call, any existing stream counts
// as changed at the first check.
func (m *Monitor) readState(ctx context.Context) {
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
		m.Tracker.Wake()
	}
	if err := m.prune(ctx, summary); err != nil {
		return err
	}
	if m.Refresh != nil {
		if err := m.Refresh(ctx); err != nil {
			return err
		}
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
	return activity.WaitingError{Reason: fmt.Errorf("the IDs of %s have reached %s, far ahead of the Redis clock, so delays, expiry and reads by time are wrong for new records; "+
		`correct the clock if it is slow, or see "Record timestamps are wrong" in docs/operate/monitoring.md`, m.Log.Stream(), last.Time().UTC().Format("2006-01-02 15:04 MST"))}
}

// prune does the work of [Monitor.Prune].
func (m *Monitor) prune(ctx context.Context, summary redislog.Summary) error {
	if !m.Prune {
		return nil
	}
	if err := m.Log.KeyIndex().EvictLastIDs(ctx); err != nil {
		return err
	}
	if summary.First == m.prunedBefore {
		return nil
	}
	if err := m.Log.KeyIndex().Prune(ctx); err != nil {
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
