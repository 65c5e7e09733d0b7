package streamconsumer

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/notice"
)

// unservedAfter is how long a late group waits for the process that trims its stream. Within this
// time, another such process has taken over from one that died.
const unservedAfter = 5 * time.Second

// cause is a kind of reason for which a connected member is Degraded.
type cause uint8

const (
	causeLimit    cause = iota // failed entries, or the order, keep it from reading new ones
	causeLate                  // no process fills its late stream
	causeSuspects              // it holds back entries that may have crashed a process
	causes
)

// health has the reasons for which a connected member is Degraded.
type health struct {
	report  func(error) // to the actor
	reasons [causes]error
}

// set sets the reason of one kind, or clears it if err is nil.
func (h *health) set(c cause, err error) {
	if h.reasons[c] != nil || err != nil {
		h.reasons[c] = err
		h.send()
	}
}

func (h *health) has(c cause) bool { return h.reasons[c] != nil }

// send reports all reasons.
func (h *health) send() { h.report(errors.Join(h.reasons[:]...)) }

// atLimit reports whether so many failed entries wait that no new ones may be read. No trim
// removes a pending entry, so they would fill Redis.
func (m *member) atLimit() bool {
	entries, bytes := m.retries.size()
	return entries >= m.cfg.MaxWaiting || bytes >= m.conn.maxBytes
}

// keysAtLimit is atLimit for the entries that wait for their keys.
func (m *member) keysAtLimit(l load) bool {
	return m.cfg.Ordered && (l.blocked >= maxBlocked || l.blockedBytes >= m.conn.maxBytes)
}

// limitError describes the limit of failed entries, or returns nil below it.
func (m *member) limitError() error {
	if !m.atLimit() {
		return nil
	}
	entries, bytes := m.retries.size()
	return fmt.Errorf("streamconsumer: group %s reads no new records while %d failed ones of %d bytes wait for another attempt (the limits are %d and %d bytes); correct the cause of the failures",
		m.cfg.Group, entries, bytes, m.cfg.MaxWaiting, m.conn.maxBytes)
}

// hold takes the place of a read of new entries while the member is at a limit.
func (m *member) hold() error {
	m.scan.newEntriesAsked()
	m.workers.othersHadTurn()
	m.health.set(causeLimit, errors.Join(m.limitError(), m.blockedKeyError()))
	load := m.workers.load(time.Now().Add(-m.cfg.MinIdle))
	if err := m.conn.flush(); err != nil || m.scan.due() || m.redrives.due() || load.turn == turnSuspects {
		return err
	}
	select {
	case <-m.workers.changed:
	case <-m.ctx.Done():
	case <-time.After(blockUntil(time.Now(), m.cfg.Block, m.claims.at, m.retries.next(), load.unparkAt)):
		return m.conn.readLimit(m.ctx, m.ports.log) // maxmemory may have been raised
	}
	return nil
}

// checkLate notices if the group is late and no process fills its late stream.
func (m *member) checkLate(late bool) (err error) {
	var groups []redislog.LateGroup
	if late {
		groups, err = m.ports.log.LateGroups(m.ctx)
		if err != nil {
			return err
		}
	}
	i := slices.IndexFunc(groups, func(g redislog.LateGroup) bool { return g.Group == m.cfg.Group && !g.Read.Less(g.Filled) })
	if i < 0 {
		m.group.served()
	} else if m.group.unserved(groups[i].Filled, time.Now()) >= unservedAfter {
		return m.skipOrWait(groups[i])
	}
	m.health.set(causeLate, nil)
	return nil
}

// skipOrWait lets an unserved group continue after the trimmed records, unless an archive has them.
func (m *member) skipOrWait(g redislog.LateGroup) error {
	watermark, err := m.ports.log.PublishedWatermark(m.ctx) // after g, so that it covers g.Trimmed
	if err != nil {
		return err
	}
	missed := g.Filled.Less(g.Trimmed)
	if missed && (!watermark.IsZero() || m.progress.Load().archived) {
		m.health.set(causeLate, fmt.Errorf("streamconsumer: group %s waits for the archived records up to %s; run a process that writes or consumes %s with its archive, and check that Redis has free memory; if only another program has that archive, seek the group past them",
			m.cfg.Group, g.Trimmed, m.cfg.Stream))
		return nil
	}
	done, err := m.ports.log.Return(m.ctx, g, g.Trimmed)
	if missed && (done || err != nil) {
		m.count.lost.Add(1)
		m.cfg.Observer.Emit(notice.Lost{
			Stream: m.cfg.Stream, Group: m.cfg.Group, After: g.Filled, To: g.Trimmed,
			Reason: "trimmed before the group had read it, and the stream has no archive",
		})
	}
	return err
}
