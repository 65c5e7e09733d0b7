package streamconsumer

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog/internal/redis/lease"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Retried dead letters wait in their group's redrive queue in Redis. One member leases the queue
// and passes its oldest items to the workers. The items are not pending entries, so the lease
// establishes ownership, the queue counts the attempts, and a failed item waits in keyQueues.

// redriveQueue is the member's view of the redrive queue. It is safe for concurrent use.
type redriveQueue struct {
	lease    *lease.Lease
	hasItems atomic.Bool // the queue may have unread items
}

// due reports whether the queue may have items that were not read.
func (q *redriveQueue) due() bool { return q.hasItems.Load() }

func (q *redriveQueue) markDue() { q.hasItems.Store(true) }

func (q *redriveQueue) markRead() { q.hasItems.Store(false) }

// readRedrives gives the next items to the workers, unless another member has the queue.
func (m *member) readRedrives() error {
	m.turns.tookBacklogStep(stepRedrive)
	m.redrives.markRead()
	held := m.workers.redrives()
	if len(held) >= m.cfg.MaxWaiting {
		return nil
	}
	leased, err := m.redrives.lease.Acquire(m.ctx)
	if err != nil {
		return err
	}
	if !leased {
		return nil
	}
	page, err := m.ports.log.Redrives(m.ctx, held, m.cfg.batchSize())
	if err != nil {
		return err
	}
	if len(page)+len(held) == 0 {
		m.redrives.lease.Release(m.ctx)
	}
	var deliveries []*delivery
	for _, r := range page {
		deliveries = append(deliveries, m.redriveDelivery(r))
	}
	m.workers.add(deliveries)
	return nil
}

func (m *member) redriveDelivery(r redislog.Redrive) *delivery {
	d := m.pool.get()
	*d = delivery{
		record: redislog.Entry{Record: r.Record}, redriveItem: r.Item,
		attempts: r.Attempts + 1, uncounted: true,
		keyed: true, key: r.Item,
	}
	d.suspect = readAlone(r.Attempts, m.cfg.MaxDeliveries) && !m.exhausted(d)
	if key, ordered := m.scheduler.orderKey(r.Record); ordered {
		d.key = key
	}
	return d
}

// finishRedrive removes an item that was handled or dead-lettered.
func (m *member) finishRedrive(d *delivery) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(m.ctx), cleanupTimeout)
	defer cancel()
	m.redrives.markDue()
	if err := m.ports.log.RemoveRedrive(ctx, d.redriveItem); err != nil {
		m.cfg.Logger.Warn("cannot acknowledge retried dead letter, it will be redelivered", "record", d.record.ID, "err", err)
		return
	}
	m.count.acked.Add(1)
	m.count.lastReply.Store(time.Now().UnixNano())
}

// redrives returns the items of the redrive queue that the workers have.
func (p *workers) redrives() map[string]bool {
	items := map[string]bool{}
	p.each(func(d *delivery) {
		if d.redriveItem != "" {
			items[d.redriveItem] = true
		}
	})
	return items
}
