package streamconsumer

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// A delayed group reads only the records that are due. Later records stay unread in Redis, so they
// use neither attempts nor memory. Each read also reports when the next record is due, and the
// member sleeps until then.
//
// The group's delay is stored in Redis, and a consumer with a delay replaces it when it starts. A
// running consumer with a different delay uses the longer of the two, and is reported as degraded.

// NoDelay is the value of [Config.Delay] that removes a group's stored delay.
const NoDelay time.Duration = -1

const (
	// minSleep is the shortest wait for a due record, so that a busy stream's records are read in
	// batches.
	minSleep = 10 * time.Millisecond
	// heartbeatInterval is how often a member that reads nothing shows Redis that it is alive. The console relies on it.
	heartbeatInterval = 5 * time.Second
)

// groupDelay is a consumer's own delay, and its view of the stored one. It is safe for concurrent use.
type groupDelay struct {
	// configured is Config.Delay.
	configured time.Duration
	// stored is nil if Redis has no delay for the group. Only the actor sets it.
	stored atomic.Pointer[time.Duration]
	// joined is true once the consumer has joined its group.
	joined atomic.Bool
}

func (d *groupDelay) own() time.Duration { return max(d.configured, 0) }

// effective returns the delay with which the member reads.
func (d *groupDelay) effective() time.Duration {
	if stored := d.stored.Load(); stored != nil {
		return max(d.own(), *stored)
	}
	return d.own()
}

// observe notes the stored delay, and reports whether it has changed.
func (d *groupDelay) observe(s redislog.Signals) (changed bool) {
	if !s.HasDelay {
		return d.stored.Swap(nil) != nil
	}
	old := d.stored.Swap(&s.Delay)
	return old == nil || *old != s.Delay
}

// disagreement returns an error if another member has stored a different delay.
func (d *groupDelay) disagreement(group string) error {
	stored := d.stored.Load()
	if stored == nil || *stored == d.own() {
		return nil
	}
	return fmt.Errorf("this consumer of group %s has a delay of %s, but a newer consumer set %s, so this consumer uses the longer delay; restart all consumers with the same delay",
		group, d.own(), *stored)
}

// Delay returns the delay with which the consumer reads now.
func (c *Consumer) Delay() time.Duration { return c.delay.effective() }

// storeDelay stores the member's delay in Redis, and reports whether it changed. Only the first
// join replaces a stored delay, so that an old version of a program cannot undo a rollout by
// reconnecting.
func (m *member) storeDelay() (changed bool, err error) {
	if m.cfg.Delay == 0 {
		return false, nil
	}
	changed, err = m.ports.log.SetDelay(m.ctx, m.delay.own(), !m.delay.joined.Load())
	if err != nil {
		return false, err
	}
	return changed, supervise.Ask[pauseChanged](m.ctx, m.self.Component)
}

// admitDelay rejects a new consumer without a delay in a delayed group.
func (m *member) admitDelay() error {
	if delay := m.delay.effective(); m.cfg.Delay == 0 && delay > 0 && !m.delay.joined.Load() {
		return invalidField("Delay", m.cfg.Delay, fmt.Sprintf("group %s has a delay of %s, so this consumer would handle records too early", m.cfg.Group, delay),
			"use the same delay, or see docs/develop/consumers.md to remove the group's delay")
	}
	m.delay.joined.Store(true)
	return nil
}

// dueSchedule decides when the member of a delayed group reads again. The zero value reads at once.
type dueSchedule struct {
	// delay, next and readAt describe the last read. A zero delay forces another read.
	delay  time.Duration
	next   redislog.NextDue
	readAt time.Time
	// clockAdvanced is closed if package evtlogtest has advanced the clock since the last read.
	clockAdvanced <-chan struct{}
	// unfilledSince is the time since which the group has awaited its catch-up stream, or zero.
	unfilledSince time.Time
	heartbeatAt   time.Time
}

// read notes the result of a read.
func (s *dueSchedule) read(delay time.Duration, next redislog.NextDue, now time.Time) {
	s.delay, s.next, s.readAt = delay, next, now
	switch {
	case !next.AwaitsFill():
		s.unfilledSince = time.Time{}
	case s.unfilledSince.IsZero():
		s.unfilledSince = now
	}
}

// waits reports whether the next record was not due at the last read.
func (s *dueSchedule) waits() bool { return s.next.Wait > 0 }

// forget forces another read, because the group's next record may have changed.
func (s *dueSchedule) forget() { s.delay = 0 }

// nextRead returns when to read again, or the zero time if the member should wait for a new record.
func (s *dueSchedule) nextRead(delay time.Duration) time.Time {
	switch {
	case delay != s.delay, s.next.Exists && s.next.Wait == 0:
		return time.Unix(0, 0)
	case s.next.Exists:
		return s.readAt.Add(max(s.next.Wait, minSleep))
	case s.next.AwaitsFill(): // poll, because returning to the live stream adds no record to wait for
		return s.readAt.Add(max(s.readAt.Sub(s.unfilledSince)/4, minSleep))
	}
	return time.Time{}
}

func (s *dueSchedule) heartbeatDue(now time.Time) bool { return !now.Before(s.heartbeatAt) }

// heartbeatSent schedules the next heartbeat.
func (s *dueSchedule) heartbeatSent(now time.Time) { s.heartbeatAt = now.Add(heartbeatInterval) }

// readDue gives the due records to the workers, or waits for the next one.
func (m *member) readDue(delay time.Duration) error {
	now := time.Now()
	size := m.fetchSize()
	if at := m.due.nextRead(delay); at.IsZero() || now.Before(at) {
		return m.awaitDue(at)
	}
	m.due.clockAdvanced = m.ports.log.Clock().Advanced()
	records, next, err := m.conn.reader.ReadDue(size, delay)
	if err != nil {
		return err
	}
	m.conn.replied()
	m.due.read(delay, next, time.Now())
	m.reads.receivedSync(len(records) == size)
	if next.AwaitsFill() {
		m.cfg.Positions.Touch() // wakes the actor that fills the catch-up stream
	}
	if len(records) == 0 {
		return nil
	}
	return m.scheduler.offerNew(records, now)
}

// awaitDue waits until the time of the next read, or until other work is due.
func (m *member) awaitDue(nextRead time.Time) error {
	now := time.Now()
	block := blockUntil(now, m.blockFor(m.workers.load(time.Time{}), now), nextRead)
	switch {
	case m.conn.reader.QueuedAcks() > 0:
		return m.conn.flush()
	case m.due.heartbeatDue(now):
		m.due.heartbeatSent(now)
		return m.heartbeat()
	case block == 0:
		return nil
	case !m.due.next.Exists:
		return m.awaitRecord(block)
	}
	timer := time.NewTimer(block)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-m.due.clockAdvanced:
		m.due.forget()
	case <-m.workers.changed:
	case <-m.ctx.Done():
	}
	return nil
}

func (m *member) heartbeat() error {
	if err := m.conn.reader.Heartbeat(); err != nil {
		return err
	}
	m.conn.replied()
	return nil
}

// awaitRecord blocks until a record is appended, when the group has read everything. If the
// consumer stops during a long wait, the connection is closed to end it.
func (m *member) awaitRecord(block time.Duration) error {
	if block > blockWhileHandling {
		defer context.AfterFunc(m.ctx, func() { _ = m.conn.reader.Close() })()
	}
	exists, err := m.conn.reader.AwaitEntry(m.due.next, block)
	if err != nil {
		return err
	}
	m.conn.replied()
	if exists {
		m.due.forget()
	}
	return nil
}
