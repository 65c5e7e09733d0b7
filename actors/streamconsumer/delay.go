package streamconsumer

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/supervise"
)

// A delayed group reads only the entries that are due. The others stay unread, so they need no
// attempts and no memory. Each read also says when the next entry is due, and the member sleeps until then.
//
// Redis stores the delay of a group. A consumer with a delay replaces it at its start. A running
// consumer with another delay uses the longer of the two, and is Degraded.

// NoDelay is the [Config.Delay] that ends the stored delay of a group.
const NoDelay time.Duration = -1

const (
	// gatherFor is the shortest sleep, so that the entries of a busy stream share a read.
	gatherFor = 10 * time.Millisecond
	// heartbeatEvery is how often a member that reads nothing shows Redis that it is alive. The console relies on it.
	heartbeatEvery = 5 * time.Second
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
	return fmt.Errorf("streamconsumer: this member of group %s has a delay of %s, but a member that started later has set %s; this one uses the longer delay; give all members the same delay, and start them again",
		group, d.own(), *stored)
}

// Delay returns the delay with which the consumer reads now.
func (c *Consumer) Delay() time.Duration { return c.delay.effective() }

// storeDelay gives Redis the member's delay, and reports whether that was a change. Only the first
// join replaces a stored delay: a new connection of an old release must not undo a new release.
func (m *member) storeDelay() (changed bool, err error) {
	if m.cfg.Delay == 0 {
		return false, nil
	}
	changed, err = m.ports.log.SetDelay(m.ctx, m.cfg.Group, m.delay.own(), !m.delay.joined.Load())
	if err != nil {
		return false, err
	}
	return changed, supervise.Ask[pauseChanged](m.ctx, m.self.Component)
}

// admitDelay rejects a new consumer without a delay in a delayed group.
func (m *member) admitDelay() error {
	if delay := m.delay.effective(); m.cfg.Delay == 0 && delay > 0 && !m.delay.joined.Load() {
		return rejected("Delay", m.cfg.Delay, fmt.Sprintf("the group %s has a delay of %s, and this member would handle its records early", m.cfg.Group, delay),
			"give it the same delay; docs/consumers.md says how to end a delay")
	}
	m.delay.joined.Store(true)
	return nil
}

// dueSchedule decides when the member of a delayed group reads again. The zero value reads at once.
type dueSchedule struct {
	// delay, next and readAt are those of the last read. delay is zero if they may be out of date.
	delay  time.Duration
	next   redislog.NextDue
	readAt time.Time
	// aged is closed if package evtlogtest has aged the records since.
	aged <-chan struct{}
	// unfilledSince is the time since which the group has awaited its late stream, or zero.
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

// waits reports whether the next entry was not due at the last read.
func (s *dueSchedule) waits() bool { return s.next.Wait > 0 }

// forget makes the member read again, because the group may have another next entry.
func (s *dueSchedule) forget() { s.delay = 0 }

// nextRead returns the time of the next read. It is zero if only a new entry calls for one.
func (s *dueSchedule) nextRead(delay time.Duration) time.Time {
	switch {
	case delay != s.delay, s.next.Exists && s.next.Wait == 0:
		return time.Unix(0, 0)
	case s.next.Exists:
		return s.readAt.Add(max(s.next.Wait, gatherFor))
	case s.next.AwaitsFill(): // no new entry shows the return to the live stream
		return s.readAt.Add(max(s.readAt.Sub(s.unfilledSince)/4, gatherFor))
	}
	return time.Time{}
}

// takeHeartbeat reports whether a heartbeat is due, and then schedules the next one.
func (s *dueSchedule) takeHeartbeat(now time.Time) bool {
	if now.Before(s.heartbeatAt) {
		return false
	}
	s.heartbeatAt = now.Add(heartbeatEvery)
	return true
}

// readDue gives the due entries to the workers, or waits for the next one.
func (m *member) readDue(delay time.Duration) error {
	now, size := time.Now(), m.cfg.batchSize()
	if at := m.due.nextRead(delay); at.IsZero() || now.Before(at) {
		return m.awaitDue(at)
	}
	m.due.aged = m.ports.log.Clock().Advanced()
	entries, next, err := m.conn.reader.ReadDue(size, delay)
	if err != nil {
		return err
	}
	m.conn.replied()
	m.due.read(delay, next, time.Now())
	m.reads.receivedAtOnce(len(entries) == size)
	if next.AwaitsFill() {
		m.cfg.Positions.Touch() // wakes the actor that fills the late stream
	}
	if len(entries) == 0 {
		return nil
	}
	return m.offerNew(entries, now)
}

// awaitDue waits until the time of the next read, or until other work is due.
func (m *member) awaitDue(nextRead time.Time) error {
	now := time.Now()
	block := blockUntil(now, m.blockFor(m.workers.load(time.Time{}), now), nextRead)
	switch {
	case m.conn.reader.QueuedAcks() > 0:
		return m.conn.flush()
	case m.due.takeHeartbeat(now):
		return m.heartbeat()
	case block == 0:
		return nil
	case !m.due.next.Exists:
		return m.awaitEntry(block)
	}
	timer := time.NewTimer(block)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-m.due.aged:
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

// awaitEntry waits for a new entry in a group that has read all. A stop ends a long wait, as in receive.
func (m *member) awaitEntry(block time.Duration) error {
	if block > besideHandlers {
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
