package streamconsumer

import (
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Operators can retry a failed record immediately, or dead-letter a pending record, from any
// process. Members learn about both from the group's signals. A retry request is taken by the
// member that holds the record. For a dead letter, the operator's process does the work, and the
// signal only tells the members to check which records they still own.

// operatorRequests passes requests from the actor, which polls Redis for them, to the goroutine
// that reads and retries records. It is safe for concurrent use.
type operatorRequests struct {
	mu       sync.Mutex
	retry    []evtid.ID
	released bool   // an operator may have taken away a record that this member has fetched
	token    string // PendingSignals.Released at the last tick
	observed bool
}

// observe notes the signals of a tick, and reports whether pending records were released or removed
// since the last one. At the first tick the member has no records.
func (r *operatorRequests) observe(s redislog.PendingSignals) (released bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.retry = s.Retry
	released = r.observed && s.Released != r.token
	r.token, r.observed = s.Released, true
	return released
}

// recheck implements [Consumer.Recheck]. It is safe for concurrent use.
func (m *member) recheck() {
	m.requests.markReleased()
	m.workers.revokeClaims()
}

// revokeClaims makes the workers confirm the ownership of each fetched record before handling it,
// and wakes the loop.
func (p *workers) revokeClaims() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.revokedAt = time.Now()
	p.notify()
}

func (r *operatorRequests) markReleased() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.released = true
}

// take returns the requests since the last call.
func (r *operatorRequests) take() (retry []evtid.ID, released bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	retry, released = r.retry, r.released
	r.retry, r.released = nil, false
	return retry, released
}

// followRequests carries out the requests of operators.
func (m *member) followRequests() error {
	if m.stopping() {
		return nil
	}
	retry, released := m.requests.take()
	if released {
		if err := m.dropReleased(); err != nil {
			m.requests.markReleased()
			return err
		}
	}
	for _, id := range retry {
		if err := m.retryNow(id); err != nil {
			return err
		}
	}
	return nil
}

// retryNow ends the backoff of a record that this member holds, and removes the operator's request.
func (m *member) retryNow(id evtid.ID) error {
	now := time.Now()
	if !m.retries.waits(id, now) && !m.workers.isParked(id) {
		return nil
	}
	taken, err := m.ports.log.TakeRetryRequest(m.ctx, id)
	alreadyTaken := err == nil && !taken
	if alreadyTaken {
		return nil
	}
	// Retry even after an error, because the request may have been removed.
	m.retries.makeDue(id, now)
	m.workers.makeDue(id, now)
	return err
}

// dropReleased ends the deliveries of the records and retried dead letters that this member no
// longer owns.
func (m *member) dropReleased() error {
	if err := m.renew(m.ctx); err != nil {
		return err
	}
	var items []string
	for item := range m.workers.redrives() {
		items = append(items, item)
	}
	gone, err := m.ports.log.MissingRedrives(m.ctx, items)
	if err != nil {
		return err
	}
	m.workers.loseItems(gone)
	return nil
}

// loseItems marks the deliveries of the given retried dead letters as lost, and cancels their
// running handlers.
func (p *workers) loseItems(items []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for d := range p.waiting {
		d.lost = d.lost || slices.Contains(items, d.redriveItem)
	}
	for _, w := range p.busy {
		if d := w.current; slices.Contains(items, d.redriveItem) {
			d.lost = true
			w.cancelCurrent(errNotOwner(d.record.ID))
		}
	}
}
