package streamconsumer

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// An ordered group handles the records of each key in sequence. Only the process that leases the
// group's single member name is active, and the others stand by. Four rules preserve the order:
//
//  1. A failed record blocks its key until it succeeds or is dead-lettered (keyQueues).
//  2. Pending records are read before new records, without using up an attempt (readPending).
//  3. New records are accepted only if no unknown record is pending before them (followsOn).
//  4. After a lost record, a reconnect or a pause, the member drops its queued deliveries and
//     starts again with rule 2. A running handler keeps its key blocked (restartOrder).

const (
	// orderedName is the name of the working member.
	orderedName = redislog.OrderedMember
	// maxBlocked is how many records may wait for their keys before the member stops reading.
	maxBlocked = 10_000
)

var (
	// errStandby ends the loop of an ordered member while another one has the name.
	errStandby = errors.New("another consumer of the ordered group is active")
	// errGroupOrdered ends the loop of a member without Ordered.
	errGroupOrdered = invalidField("Ordered", false, "another consumer of this group uses Ordered, and all consumers must agree",
		"set Ordered, or stop the ordered consumers first")
)

// orderedMemberIsActive reports whether a process has the name of the ordered member.
func (m *member) orderedMemberIsActive() (bool, error) {
	return m.ports.lease(nameKey(m.cfg.Group, orderedName)).Exists(m.ctx)
}

// orderedScheduler is the scheduler of a member with Config.Ordered.
type orderedScheduler struct{ *member }

func (m orderedScheduler) takeName() error {
	ok, err := m.lease.try(m.ctx, orderedName)
	if err != nil {
		return err
	}
	if !ok {
		return errStandby
	}
	return nil
}

// confirmName asks Redis, because a standby may have taken the name if Redis has lost the lease.
func (m orderedScheduler) confirmName() error { return m.renewName(m.ctx) }

func (orderedScheduler) checkAgreement() error { return nil }

func (orderedScheduler) orderKey(r evtlog.Record) (string, bool) { return r.Key(), true }

func (orderedScheduler) pendingFirst() bool { return true }

// retriesDue does nothing, because failed records wait in memory at the front of their keys.
func (orderedScheduler) retriesDue([]evtid.ID) {}

// newlyClaimed omits the records that the member already holds. A scan does not reset their idle time, so
// the member can claim them from itself.
func (m orderedScheduler) newlyClaimed(claimed []redislog.PendingEntry) []redislog.PendingEntry {
	if len(claimed) == 0 {
		return nil
	}
	held := m.workers.held()
	return slices.DeleteFunc(claimed, func(e redislog.PendingEntry) bool { return held[e.ID] })
}

// abandon leaves the record's key blocked until a new scan has found out what is still pending.
func (m orderedScheduler) abandon(*delivery) { m.scan.restart() }

func (m orderedScheduler) workersBusy(_ load, hung bool) error {
	if hung {
		m.health.set(causeLimit, m.blockedKeyError())
	}
	return nil
}

func (m orderedScheduler) keysAtLimit(l load) bool {
	return l.blocked >= maxBlocked || l.blockedBytes >= m.maxWaitingBytes()
}

// restartInOrder starts an ordered scan at the oldest pending record.
func (s *pendingScan) restartInOrder() {
	s.pass = pass{remaining: everything, full: true}
	s.offered = evtid.ID{}
}

// nextPeek returns the span in which the next page of an ordered member lies.
func (s *pendingScan) nextPeek() redislog.Span {
	s.began = time.Now()
	return redislog.Span{After: s.offered, To: evtid.Max}
}

// peekedAll notes that no further record is pending.
func (s *pendingScan) peekedAll() { s.remaining = redislog.Span{} }

// addPeeked moves past a record. Unless the workers hold it already, takePeeked returns it.
func (s *pendingScan) addPeeked(e redislog.PeekedEntry, held bool) {
	s.markOffered(e.ID)
	if !held {
		s.peeked = append(s.peeked, e)
	}
}

func (s *pendingScan) markOffered(id evtid.ID) { s.offered = evtid.Later(s.offered, id) }

// takePeeked returns the page's records before the first suspect, or the suspect alone if it comes
// first.
func (s *pendingScan) takePeeked(suspect func(redislog.PeekedEntry) bool) (part []redislog.PeekedEntry) {
	n := len(s.peeked)
	if i := slices.IndexFunc(s.peeked, suspect); i >= 0 {
		n = max(i, 1)
	}
	part, s.peeked = s.peeked[:n], s.peeked[n:]
	s.found += n
	return part
}

// restartOrder drops the queued deliveries and starts a scan of all pending records.
func (m orderedScheduler) restartOrder() error {
	err := m.releaseRecords(m.workers.takeQueued())
	m.scan.restartInOrder()
	return err
}

// readPending performs one step of the scan: it reads a page, or offers a part of that page.
func (m orderedScheduler) readPending() error {
	m.turns.tookOrderedScanStep()
	if err := m.conn.flush(); err != nil {
		return err
	}
	s := &m.scan
	switch {
	case !s.wanted.Empty():
		return m.restartOrder()
	case len(s.peeked) == 0:
		return m.peekPage()
	}
	part := s.takePeeked(func(e redislog.PeekedEntry) bool { return m.isSuspect(e.ID, e.Attempts) })
	m.offerPeeked(part, s.began)
	return nil
}

// peekPage reads the next pending records, up to the first one that cannot be handled yet.
func (m orderedScheduler) peekPage() error {
	page, err := m.ports.log.PeekPending(m.ctx, m.scan.nextPeek(), m.cfg.FetchSize)
	if err != nil {
		return err
	}
	if len(page) == 0 {
		m.scan.peekedAll()
		m.endScan()
	}
	held := m.workers.held()
	for i, e := range page {
		obstacle := m.obstacle(e)
		if obstacle != nil && i == 0 {
			return m.awaitClaim(obstacle)
		}
		if obstacle != nil {
			break
		}
		m.scan.addPeeked(e, held[e.ID])
	}
	return nil
}

// obstacle returns the reason why the scan cannot move past a record yet, or nil.
func (m orderedScheduler) obstacle(e redislog.PeekedEntry) error {
	if e.Member != orderedName {
		return fmt.Errorf("ordered group %s is waiting for record %s, which consumer %s read without Ordered; stop that consumer, so that its records can be claimed after %s",
			m.cfg.Group, e.ID, e.Member, m.cfg.MinIdle)
	}
	if e.Missing && e.Raw == "" {
		restorable := m.requestRestore()
		if !restorable.Less(e.ID) {
			return m.missingError(e.ID)
		}
	}
	return nil
}

// awaitClaim reports an obstacle, and waits for the next claim, which may remove it.
func (m orderedScheduler) awaitClaim(obstacle error) error {
	m.health.set(causeLimit, obstacle)
	if err := supervise.Wait(m.ctx, time.Until(m.claims.at)); err != nil {
		return err
	}
	return m.claimIdle()
}

// offerNew offers new records if they directly follow those offered before, and otherwise leaves them to a scan.
func (m orderedScheduler) offerNew(records []redislog.Entry, at time.Time) error {
	read := spanOf(recordIDs(records))
	records = m.acceptNew(records, at)
	mayFollow := !m.scan.due() && !read.After.Less(m.scan.offered)
	if read.Empty() || mayFollow && m.followsOn(read) {
		m.scan.markOffered(read.To)
		m.offer(records, nil, at)
		return nil
	}
	m.scan.restart()
	return m.releaseRecords(recordIDs(records))
}

// followsOn reports whether nothing is pending between the offered records and a read. A delayed
// read from an earlier connection or process may have taken records under the same name.
func (m orderedScheduler) followsOn(read redislog.Span) bool {
	skipped, err := m.ports.log.PeekPending(m.ctx, redislog.Span{After: m.scan.offered, To: read.After}, 1)
	return err == nil && len(skipped) == 0
}

func recordIDs(records []redislog.Entry) []evtid.ID {
	ids := make([]evtid.ID, len(records))
	for i := range records {
		ids[i] = records[i].ID
	}
	return slices.DeleteFunc(ids, evtid.ID.IsZero)
}

// blockedKeyError names the key that is blocking the group. It returns nil if no key is failing or
// hung, in which case the handlers are merely slow.
func (m orderedScheduler) blockedKeyError() error {
	b, ok := m.workers.blocker(time.Now().Add(-m.cfg.MinIdle))
	if !ok {
		return nil
	}
	return fmt.Errorf("ordered group %s has stopped reading: key %q %s at record %s, and %d records are waiting behind it; fix the cause, dead-letter that record, or return evtlog.Dead from the handler",
		m.cfg.Group, b.key, b.problem, b.first, b.behind)
}
