package streamconsumer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// With Commit durability, a handler must not see a record that Redis could still lose, because the
// writer would retry under a new ID and the handler would act twice. The member therefore holds the
// records of a read until they are archived, and reads nothing in the meantime. Held records are
// renewed and released like other queued records.

// unarchivedQueue holds the deliveries that are waiting for the archive. It is protected by
// workers.mu.
type unarchivedQueue struct {
	// await is the argument awaitArchive of New. If it is nil, no delivery waits.
	await func(context.Context, []evtid.ID) (gone, missing []evtid.ID, err error)
	// watermark is the published watermark at the last check of the group. It proves only that
	// records read after that check are archived, because a later watermark may have passed a
	// record that Redis lost.
	watermark evtid.ID

	waiting []*delivery        // in order
	cancel  context.CancelFunc // ends the goroutine that exists while deliveries wait
	since   time.Time          // the first of them has waited since then
	err     error              // of the last call of await
}

// split divides deliveries before the first that must wait, so that their order is preserved.
func (q *unarchivedQueue) split(deliveries []*delivery) (ready, waiting []*delivery) {
	i := slices.IndexFunc(deliveries, func(d *delivery) bool { return len(q.waiting) > 0 || q.watermark.Less(d.record.ID) })
	if q.await == nil || i < 0 {
		return deliveries, nil
	}
	return deliveries[:i], deliveries[i:]
}

// clear drops the deliveries, and ends the wait.
func (q *unarchivedQueue) clear() {
	if len(q.waiting) > 0 {
		q.cancel()
	}
	q.waiting, q.err = nil, nil
}

// noteWatermark lets the records up to an ID pass without a wait.
func (p *workers) noteWatermark(id evtid.ID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.unarchived.watermark = id
}

// mustWait reports whether the archive has yet to confirm a record that was just read.
func (p *workers) mustWait(id evtid.ID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.unarchived.await != nil && p.unarchived.watermark.Less(id)
}

// addOnceArchived queues deliveries as soon as their records are archived. It does not block, and
// ctx limits the wait in the background.
func (p *workers) addOnceArchived(ctx context.Context, deliveries []*delivery) {
	if len(deliveries) == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	q := &p.unarchived
	ready, waiting := q.split(deliveries)
	if len(ready) > 0 {
		p.addLocked(ready)
	}
	if len(waiting) == 0 {
		return
	}
	if len(q.waiting) == 0 {
		ctx, q.cancel = context.WithCancel(ctx)
		q.since = time.Now()
		go p.awaitArchive(ctx)
	}
	q.waiting = append(q.waiting, waiting...)
}

// awaitArchive runs until no delivery waits for the archive, or the member stops.
func (p *workers) awaitArchive(ctx context.Context) {
	for ids := p.unarchivedIDs(ctx); len(ids) > 0; ids = p.unarchivedIDs(ctx) {
		gone, missing, err := p.unarchived.await(ctx, ids)
		p.archiveReplied(ctx, len(ids), gone, missing, err)
		if err != nil {
			_ = supervise.Wait(ctx, confirmRetryDelay) // the loop ends with ctx
		}
	}
}

// unarchivedIDs returns the records that wait, or nil if the wait of ctx has ended.
func (p *workers) unarchivedIDs(ctx context.Context) (ids []evtid.ID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if ctx.Err() != nil {
		return nil
	}
	for _, d := range p.unarchived.waiting {
		ids = append(ids, d.record.ID)
	}
	return ids
}

// archiveReplied takes the result of await for the first n deliveries. Those that the archive lacks end without a handler call.
func (p *workers) archiveReplied(ctx context.Context, n int, gone, missing []evtid.ID, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := &p.unarchived
	if ctx.Err() != nil { // the deliveries were released
		return
	}
	q.err = err
	if err != nil {
		return
	}
	q.since = time.Now()
	var archived []*delivery
	for _, d := range q.waiting[:n] {
		switch {
		case slices.Contains(gone, d.record.ID):
			d.err = notInLog
		case slices.Contains(missing, d.record.ID):
			d.err = notArchived
		case d.exceeds(p.queue.maxDeliveries) && !d.keyed:
			d.err = noAttemptLeft
		default:
			archived = append(archived, d)
			continue
		}
		d.keyed = false // it never blocked its key
		d.started = q.since
		p.ended = append(p.ended, d)
	}
	q.waiting = q.waiting[n:]
	if len(q.waiting) == 0 {
		q.cancel()
	}
	p.addLocked(archived)
	p.notify()
}

// reportUnarchivedAfter is how long a record may wait for the archive before its member is Degraded.
const reportUnarchivedAfter = time.Second

// reportUnarchived makes the member Degraded during a long wait for the archive.
func (m *member) reportUnarchived(l load, now time.Time) {
	var err error
	if l.unarchived {
		err = m.workers.unarchivedError(m.cfg.Group, now)
	}
	m.health.set(causeUnarchived, err)
}

// unarchivedError describes a long wait for the archive, or returns nil.
func (p *workers) unarchivedError(group string, now time.Time) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := &p.unarchived
	if len(q.waiting) == 0 || now.Sub(q.since) < reportUnarchivedAfter {
		return nil
	}
	return errors.Join(fmt.Errorf("group %s is waiting for record %s to be archived, because Redis could still lose it; check the archive and the free space on its disk",
		group, q.waiting[0].record.ID), q.err)
}
