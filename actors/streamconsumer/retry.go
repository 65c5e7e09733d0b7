package streamconsumer

import (
	"container/heap"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// retries remembers which failed records wait for another attempt. It is memory only:
// after a restart every pending record of the member is offered at once. It holds one
// small item for each failed record. It is safe for concurrent use.
type retries struct {
	mu    sync.Mutex
	items map[evtid.ID]retryItem
	bytes int       // of all items
	order retryHeap // may hold stale items: the map decides
}

type retryItem struct {
	id    evtid.ID
	bytes int
	due   time.Time
	first time.Time // when this process saw it fail first
}

// put schedules a record, also if it is scheduled already.
func (r *retries) put(id evtid.ID, bytes int, now, due time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.items == nil {
		r.items = map[evtid.ID]retryItem{}
	}
	item := retryItem{id: id, bytes: bytes, due: due, first: now}
	if old, ok := r.items[id]; ok {
		item.first = old.first
	}
	r.bytes += bytes - r.items[id].bytes
	r.items[id] = item
	heap.Push(&r.order, item)
}

// makeDue ends the backoff of a record, if it has one.
func (r *retries) makeDue(id evtid.ID, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	item, ok := r.items[id]
	if !ok {
		return
	}
	item.due = now
	r.items[id] = item
	heap.Push(&r.order, item)
}

// remove forgets records.
func (r *retries) remove(ids ...evtid.ID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, id := range ids {
		r.bytes -= r.items[id].bytes
		delete(r.items, id)
	}
}

// size returns the number of scheduled records, and the bytes of their fields.
func (r *retries) size() (records, bytes int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.items), r.bytes
}

// firstFailed returns when this process saw the record fail first, the zero Time if it
// did not.
func (r *retries) firstFailed(id evtid.ID) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.items[id].first
}

// dueAt returns the end of a record's backoff, the zero Time if it has not failed.
func (r *retries) dueAt(id evtid.ID) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.items[id].due
}

// waits reports whether the backoff of a record is not over at a time.
func (r *retries) waits(id evtid.ID, now time.Time) bool { return r.dueAt(id).After(now) }

// next returns the earliest due time, the zero Time if nothing is scheduled.
func (r *retries) next() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.earliest()
}

func (r *retries) earliest() time.Time {
	for len(r.order) > 0 {
		top := r.order[0]
		if current, ok := r.items[top.id]; ok && current.due.Equal(top.due) {
			return top.due
		}
		heap.Pop(&r.order)
	}
	return time.Time{}
}

// takeDue returns each record once when its backoff has ended. The record stays known, and
// does not wait, until put or remove.
func (r *retries) takeDue(now time.Time) (ids []evtid.ID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for at := r.earliest(); !at.IsZero() && !at.After(now); at = r.earliest() {
		ids = append(ids, heap.Pop(&r.order).(retryItem).id)
	}
	return ids
}

// ids returns the scheduled records.
func (r *retries) ids() []evtid.ID {
	r.mu.Lock()
	defer r.mu.Unlock()
	ids := make([]evtid.ID, 0, len(r.items))
	for id := range r.items {
		ids = append(ids, id)
	}
	return ids
}

// retryHeap is a container/heap, earliest first.
type retryHeap []retryItem

func (h retryHeap) Len() int           { return len(h) }
func (h retryHeap) Less(i, j int) bool { return h[i].due.Before(h[j].due) }
func (h retryHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *retryHeap) Push(x any)        { *h = append(*h, x.(retryItem)) }
func (h *retryHeap) Pop() any {
	old := *h
	last := old[len(old)-1]
	*h = old[:len(old)-1]
	return last
}

// A member stores the last error of each failed record in Redis, so that every process can show it.
// The note goes with the record's acknowledgement, and the renewal removes the notes that a crash has
// left. A group without failures has no notes, and sends no command for them.

// failureNotes has the changes of notes that Redis has not confirmed. Only the loop uses it, except for stored.
type failureNotes struct {
	unsent map[evtid.ID]failureNote
	// sendAt delays the next write after one that has failed.
	sendAt time.Time
	// stored is true if Redis may have notes of the group.
	stored atomic.Bool
}

// failureNote is a failure, or the end of a record that has had one.
type failureNote struct {
	finished bool
	text     string
	due      time.Time
}

func (n *failureNotes) set(id evtid.ID, note failureNote) {
	if n.unsent == nil {
		n.unsent = map[evtid.ID]failureNote{}
	}
	n.unsent[id] = note
}

// failed notes the error of an attempt, and the time of the next one.
func (n *failureNotes) failed(id evtid.ID, text string, due time.Time) {
	n.set(id, failureNote{text: text[:min(len(text), redislog.MaxReason)], due: due})
}

// finished notes the end of a record that was delivered before.
func (n *failureNotes) finished(id evtid.ID) {
	delete(n.unsent, id)
	if n.stored.Load() {
		n.set(id, failureNote{finished: true})
	}
}

// changes returns the changes that are to be written now.
func (n *failureNotes) changes(now time.Time) (changes []redislog.FailureChange) {
	if now.Before(n.sendAt) {
		return nil
	}
	for id, note := range n.unsent {
		changes = append(changes, redislog.FailureChange{ID: id, Finished: note.finished, Text: note.text, Backoff: note.due.Sub(now)})
	}
	return changes
}

// sent notes the result of a write. After an error it keeps the failures for the next one.
func (n *failureNotes) sent(err error, now time.Time) {
	for id, note := range n.unsent {
		if !note.finished {
			n.stored.Store(true)
		}
		if err == nil || note.finished {
			delete(n.unsent, id)
		}
	}
	if err != nil {
		n.sendAt = now.Add(closingTime)
	}
}

// storeFailures writes the changed notes. An error does not end the loop, because no delivery depends on them.
func (m *member) storeFailures() {
	if len(m.notes.unsent) == 0 {
		return
	}
	changes := m.notes.changes(time.Now())
	if len(changes) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(m.workers.base, closingTime)
	defer cancel()
	lost, err := m.ports.log.NoteFailures(ctx, m.cfg.Group, m.name(), changes)
	m.notes.sent(err, time.Now())
	if err != nil && ctx.Err() == nil {
		m.cfg.Logger.Warn("the errors of failed records were not stored, so the pending list lacks them", "err", err)
	}
	if lost > 0 {
		m.requests.markReleased()
	}
}

// pruneFailures removes the notes of finished records. It is safe for concurrent use.
func (m *member) pruneFailures(ctx context.Context) {
	if !m.notes.stored.Load() || m.name() == "" {
		return
	}
	if err := m.ports.log.PruneFailures(ctx, m.cfg.Group); err != nil {
		m.cfg.Logger.Debug("the errors of finished records stay in redis until the next renewal", "err", err)
	}
}

// An operator in any process can end the pause of a failed record, or dead-letter a pending one. The
// actor's tick sees both in the signals of the group. For a retry, the member that waits with the record takes
// the request. A dead letter needs no member: the operator's process stores it and acknowledges the record.
// The signal then makes each member check at once which records it still has, as a renewal does.

// operatorRequests passes the signals from the actor to the loop. It is safe for concurrent use.
type operatorRequests struct {
	mu       sync.Mutex
	retry    []evtid.ID
	released bool   // the member may have a record that is finished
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
	m.workers.revokeProofs()
}

// revokeProofs makes the workers confirm each record that was fetched until now, and wakes the loop.
func (p *workers) revokeProofs() {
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
		if err := m.endPause(id); err != nil {
			return err
		}
	}
	return nil
}

// endPause takes the request for a record that waits here, and makes the record due.
func (m *member) endPause(id evtid.ID) error {
	now := time.Now()
	if !m.retries.waits(id, now) && !m.workers.isParked(id) {
		return nil
	}
	taken, err := m.ports.log.TakeRetryRequest(m.ctx, m.cfg.Group, id)
	if taken || err != nil { // after an error, too, the request may be gone
		m.retries.makeDue(id, now)
		m.workers.makeDue(id, now)
	}
	return err
}

// dropReleased ends the deliveries of the records and items that are no longer the member's.
func (m *member) dropReleased() error {
	if err := m.renew(m.ctx); err != nil {
		return err
	}
	var items []string
	for item := range m.workers.redrives() {
		items = append(items, item)
	}
	gone, err := m.ports.log.MissingRedrives(m.ctx, m.cfg.Group, items)
	if err != nil {
		return err
	}
	m.workers.loseItems(gone)
	return nil
}

// loseItems marks the deliveries of these items as lost, and cancels those that run.
func (p *workers) loseItems(items []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for d := range p.waiting {
		d.lost = d.lost || slices.Contains(items, d.item)
	}
	for _, w := range p.busy {
		if d := w.current; slices.Contains(items, d.item) {
			d.lost = true
			w.cancelCurrent(errNotOwner(d.record.ID))
		}
	}
}

// The records of retried dead letters wait in the redrive queue of their group. The actor's tick
// notices that the queue has items. One member leases it, and gives the oldest items to its workers.
// They are no pending records: the lease stands for their ownership, the queue counts their
// attempts, and after a failure they wait in keyQueues.

// redriveQueue is the member's view of the redrive queue. It is safe for concurrent use.
type redriveQueue struct {
	owner    leaseOwner
	hasItems atomic.Bool // it may have some
	leased   atomic.Bool // this member may have its lease
}

// due reports whether the queue may have items that were not read.
func (q *redriveQueue) due() bool { return q.hasItems.Load() }

func (q *redriveQueue) markDue() { q.hasItems.Store(true) }

func (q *redriveQueue) markRead() { q.hasItems.Store(false) }

func (q *redriveQueue) mayBeLeased() bool { return q.leased.Load() }

// lease takes or extends the lease on the queue. ok is false if another member has it.
func (q *redriveQueue) lease(ctx context.Context) (ok bool, err error) {
	q.leased.Store(true)
	return q.owner.acquire(ctx, redislog.RedriveLease(q.owner.cfg.Group))
}

// release lets another member take the queue at once.
func (q *redriveQueue) release() {
	leased := q.leased.Swap(false)
	if leased {
		q.owner.release(redislog.RedriveLease(q.owner.cfg.Group))
	}
}

// countAttempt counts a delivery of an item, and reports whether the item is still this member's.
func (q *redriveQueue) countAttempt(ctx context.Context, item string) (owned bool, err error) {
	return q.owner.log.CountRedrive(ctx, q.owner.cfg.Group, item, q.owner.token)
}

// readRedrives gives the next items to the workers, unless another member has the queue.
func (m *member) readRedrives() error {
	m.turns.oldWent(stepRedrive)
	m.redrives.markRead()
	held := m.workers.redrives()
	if len(held) >= m.cfg.MaxWaiting {
		return nil
	}
	if ok, err := m.redrives.lease(m.ctx); !ok {
		return err
	}
	page, err := m.ports.log.Redrives(m.ctx, m.cfg.Group, held, m.cfg.batchSize())
	if err != nil {
		return err
	}
	if len(page)+len(held) == 0 {
		m.redrives.release()
	}
	var run []*delivery
	for _, r := range page {
		run = append(run, m.redriveDelivery(r))
	}
	m.workers.add(run)
	return nil
}

func (m *member) redriveDelivery(r redislog.Redrive) *delivery {
	d := m.pool.get()
	*d = delivery{
		record: redislog.Entry{Record: r.Record}, item: r.Item,
		attempts: r.Attempts + 1, uncounted: true,
		keyed: true, key: r.Item,
	}
	d.suspect = readAlone(r.Attempts, m.cfg.MaxDeliveries) && !m.exhausted(d)
	if m.cfg.Ordered {
		d.key = r.Record.Key()
	}
	return d
}

// finishRedrive removes an item that was handled or dead-lettered.
func (m *member) finishRedrive(d *delivery) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(m.ctx), closingTime)
	defer cancel()
	m.redrives.markDue()
	if err := m.ports.log.RemoveRedrive(ctx, m.cfg.Group, d.item); err != nil {
		m.cfg.Logger.Warn("a retried dead letter was not acknowledged; it will be delivered again", "record", d.record.ID, "err", err)
		return
	}
	m.count.acked.Add(1)
	m.count.lastReply.Store(time.Now().UnixNano())
}

// redrives returns the items of the redrive queue that the workers have.
func (p *workers) redrives() map[string]bool {
	items := map[string]bool{}
	p.each(func(d *delivery) {
		if d.item != "" {
			items[d.item] = true
		}
	})
	return items
}
