package streamconsumer

import (
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// A scheduler contains the behaviour that differs between ordered and unordered groups. Only the loop calls it.
type scheduler interface {
	// takeName leases a member name.
	takeName() error
	// confirmName is called before a reconnect, while the name's lease still appears to be valid.
	confirmName() error
	// checkAgreement returns an error if the member must yield to a member with another Config.Ordered.
	checkAgreement() error

	// offerNew passes the records of a read, which was sent at the given time, to the workers.
	offerNew(records []redislog.Entry, at time.Time) error
	// readPending performs one step of the scan of the member's pending records.
	readPending() error
	// pendingFirst reports whether that scan has priority over new records.
	pendingFirst() bool
	// retriesDue is called when the backoff of failed records has ended.
	retriesDue(ids []evtid.ID)
	// newlyClaimed returns the claimed entries that the member has to read.
	newlyClaimed(claimed []redislog.PendingEntry) []redislog.PendingEntry
	// abandon ends a delivery whose record the member no longer owns.
	abandon(d *delivery)
	// workersBusy is called after the loop has waited for the workers. hung is true if all handlers hang.
	workersBusy(l load, hung bool) error

	// orderKey returns the key within which a record must keep its order, if there is one.
	orderKey(r evtlog.Record) (key string, ordered bool)
	// keysAtLimit reports whether so many records are waiting for their keys that reading must stop.
	keysAtLimit(l load) bool
	// blockedKeyError describes the key that is blocking the group, or returns nil.
	blockedKeyError() error
}

func newScheduler(m *member) scheduler {
	if m.cfg.Ordered {
		return orderedScheduler{m}
	}
	return unorderedScheduler{m}
}

// unorderedScheduler lets any number of members share the group. A failed record waits in Redis, and is read
// again when its backoff has ended.
type unorderedScheduler struct{ *member }

func (m unorderedScheduler) takeName() error { return m.lease.takeLowestFree(m.ctx) }

func (unorderedScheduler) confirmName() error { return nil }

func (m unorderedScheduler) checkAgreement() error {
	ordered, err := m.orderedMemberIsActive()
	if err != nil {
		return err
	}
	if !ordered {
		return nil
	}
	_ = m.stop() // stop logs its own error
	m.retries.remove(m.retries.ids()...)
	return errGroupOrdered
}

func (m unorderedScheduler) offerNew(records []redislog.Entry, at time.Time) error {
	records = m.acceptNew(records, at)
	m.offer(records, nil, at)
	return nil
}

func (m unorderedScheduler) pendingFirst() bool { return !m.scan.drained }

func (m unorderedScheduler) retriesDue(ids []evtid.ID) { m.scan.want(spanOf(ids)) }

func (unorderedScheduler) newlyClaimed(claimed []redislog.PendingEntry) []redislog.PendingEntry {
	return claimed
}

func (m unorderedScheduler) abandon(d *delivery) { m.workers.unblock(d) }

// workersBusy releases the queued records to other members if this member cannot start them.
func (m unorderedScheduler) workersBusy(l load, hung bool) error {
	canStart := !hung && !m.paused()
	if canStart || l.queued+l.heldBack == 0 {
		return nil
	}
	m.scan.restart() // uncounted deliveries need no release, but must be read again too
	return m.releaseRecords(m.workers.takeQueued())
}

func (unorderedScheduler) orderKey(evtlog.Record) (string, bool) { return "", false }

func (unorderedScheduler) keysAtLimit(load) bool { return false }

func (unorderedScheduler) blockedKeyError() error { return nil }
