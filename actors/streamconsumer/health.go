package streamconsumer

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// unservedAfter is how long a lagging group waits for its catch-up stream to be filled before it
// reports a problem. That is enough time for another archiver to replace one that has died.
const unservedAfter = 5 * time.Second

// cause is a kind of reason for which a connected member is Degraded.
type cause uint8

const (
	causeLimit      cause = iota // too many failed or blocked records prevent further reads
	causeLagging                 // no process fills its catch-up stream
	causeSuspects                // it holds back records that may have crashed a process
	causeUnarchived              // the records that it has read wait for the archive
	causeMissing                 // no process restores the pending records that another Redis client has removed
	causes
)

// health tracks the reasons why a connected member is degraded.
type health struct {
	report  func(error) // to the actor
	reasons [causes]error
}

// set sets the reason of one kind, or clears it if err is nil.
func (h *health) set(c cause, err error) {
	if err == nil && !h.has(c) {
		return
	}
	h.reasons[c] = err
	h.send()
}

func (h *health) has(c cause) bool { return h.reasons[c] != nil }

// send reports all reasons.
func (h *health) send() { h.report(errors.Join(h.reasons[:]...)) }

// maxWaitingBytes returns the size of waiting records at which the member reads no new records.
func (m *member) maxWaitingBytes() int { return min(m.conn.maxBytes, m.memory.MaxWaiting()) }

// reportWaiting reports the size of the waiting records to the shared memory budget. It uses the
// larger of two sizes, because an ordered group counts its failed records as blocked too.
func (m *member) reportWaiting(l load) {
	_, failedBytes := m.retries.size()
	m.memory.SetWaiting(max(failedBytes, l.blockedBytes))
}

// atLimit reports whether so many failed records are waiting that the member must stop reading.
// Pending records are never trimmed, so without a limit they would fill Redis.
func (m *member) atLimit() bool {
	records, bytes := m.retries.size()
	return records >= m.cfg.MaxWaiting || bytes >= m.maxWaitingBytes()
}

// limitError describes the limit of failed records, or returns nil below it.
func (m *member) limitError() error {
	if !m.atLimit() {
		return nil
	}
	records, bytes := m.retries.size()
	return fmt.Errorf("group %s has stopped reading: %d failed records (%d bytes) are waiting for a retry, and the limits are %d records and %d bytes; fix the cause of the failures",
		m.cfg.Group, records, bytes, m.cfg.MaxWaiting, m.maxWaitingBytes())
}

// hold replaces the read of new records while too many failed records are waiting.
func (m *member) hold() error {
	m.turns.tookNewStep()
	m.workers.othersHadTurn()
	m.health.set(causeLimit, errors.Join(m.limitError(), m.scheduler.blockedKeyError()))
	load := m.workers.load(time.Now().Add(-m.cfg.MinIdle))
	if err := m.conn.flush(); err != nil {
		return err
	}
	if m.scan.due() || m.redrives.due() || load.suspects == needStart {
		return nil
	}
	select {
	case <-m.workers.changed:
	case <-m.ctx.Done():
	case <-time.After(blockUntil(time.Now(), m.cfg.Block, m.claims.at, m.retries.next(), load.unparkAt)):
		return m.conn.readLimit(m.ctx, m.ports.log) // maxmemory may have been raised
	}
	return nil
}

// checkLagging detects that the group is lagging but no process is filling its catch-up stream.
func (m *member) checkLagging(lagging bool) (err error) {
	var groups []redislog.LaggingGroup
	if lagging {
		groups, err = m.ports.log.LaggingGroups(m.ctx)
		if err != nil {
			return err
		}
	}
	i := slices.IndexFunc(groups, func(g redislog.LaggingGroup) bool { return g.Group == m.cfg.Group && !g.Read.Less(g.Filled) })
	if i < 0 {
		m.group.served()
	} else {
		waited := m.group.unserved(groups[i].Filled, time.Now())
		if waited >= unservedAfter {
			return m.skipOrWait(groups[i])
		}
	}
	m.health.set(causeLagging, nil)
	return nil
}

// skipOrWait handles a lagging group whose catch-up stream is not being filled. If the trimmed
// records are archived, the group keeps waiting. Otherwise it skips them and reports the loss.
func (m *member) skipOrWait(g redislog.LaggingGroup) error {
	watermark, err := m.ports.log.PublishedWatermark(m.ctx) // after g, so that it covers g.Trimmed
	if err != nil {
		return err
	}
	missed := g.Filled.Less(g.Trimmed)
	if missed && (!watermark.IsZero() || m.hasEpoch()) {
		m.health.set(causeLagging, fmt.Errorf("group %s is waiting for archived records up to %s; run a process that writes or consumes %s with its archive and check that Redis has free memory, or seek the group past these records if evtlog cannot access that archive",
			m.cfg.Group, g.Trimmed, m.cfg.Stream))
		return nil
	}
	done, err := m.ports.log.Return(m.ctx, g, g.Trimmed)
	unchanged := err == nil && !done // after an error, the group may have returned
	if missed && !unchanged {
		m.count.lost.Add(1)
		m.cfg.Observer.Emit(notice.Lost{
			Stream: m.cfg.Stream, Group: m.cfg.Group, After: g.Filled, To: g.Trimmed,
			Reason: "trimmed before the group read them, and the stream has no archive",
		})
	}
	return err
}
