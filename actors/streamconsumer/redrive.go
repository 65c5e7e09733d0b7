package streamconsumer

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog/internal/redislog"
)

// The records of retried dead letters wait in the redrive queue of their group. The actor's tick
// notices that the queue has items. One member leases it, and gives the oldest items to its workers.
// They are no pending entries: the lease stands for their ownership, the queue counts their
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
	if q.leased.Swap(false) {
		q.owner.release(redislog.RedriveLease(q.owner.cfg.Group))
	}
}

// countAttempt counts a delivery of an item, and reports whether the item is still this member's.
func (q *redriveQueue) countAttempt(ctx context.Context, item string) (owned bool, err error) {
	return q.owner.log.CountRedrive(ctx, q.owner.cfg.Group, item, q.owner.token)
}

// readRedrives gives the next items to the workers, unless another member has the queue.
func (m *member) readRedrives() error {
	m.scan.tookTurn()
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
	*d = delivery{entry: redislog.Entry{Record: r.Record}, item: r.Item, attempts: r.Attempts + 1, uncounted: true, keyed: true, key: r.Item}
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
		m.cfg.Logger.Warn("a retried dead letter was not acknowledged; it will be delivered again", "entry", d.entry.ID, "err", err)
		return
	}
	m.count.acked.Add(1)
	m.count.lastReply.Store(time.Now().UnixNano())
}

// redrives is held for the items of the redrive queue.
func (p *workers) redrives() map[string]bool {
	items := map[string]bool{}
	p.each(func(d *delivery) {
		if d.item != "" {
			items[d.item] = true
		}
	})
	return items
}
