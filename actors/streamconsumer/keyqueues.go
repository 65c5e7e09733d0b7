package streamconsumer

import (
	"slices"
	"time"

	"github.com/evtlog/evtlog"
)

// keyQueues holds the deliveries that are waiting for an earlier delivery with the same key, or for
// a backoff. A key is busy from when one of its deliveries becomes ready until advance finds its
// queue empty. A failed delivery is parked at the front of its key.
type keyQueues struct {
	queues map[string][]*delivery // by busy key
	// parked has the busy keys whose first delivery waits for its backoff.
	parked       map[string]*delivery
	count, bytes int       // of the deliveries in queues
	unparkAt     time.Time // when the next parked delivery is due, as of the last unpark
}

func newKeyQueues() keyQueues {
	return keyQueues{queues: map[string][]*delivery{}, parked: map[string]*delivery{}}
}

// admit returns true if the delivery can start. Otherwise it queues the delivery.
func (k *keyQueues) admit(d *delivery) bool {
	queue, busy := k.queues[d.key]
	switch {
	case busy:
		k.insert(d, len(queue))
	case !d.due.IsZero():
		k.park(d)
	default:
		k.queues[d.key] = nil
		return true
	}
	return false
}

// park puts a delivery in front of its key, which waits until the delivery is due.
func (k *keyQueues) park(d *delivery) {
	k.insert(d, 0)
	k.parked[d.key] = d
}

func (k *keyQueues) insert(d *delivery, at int) {
	k.queues[d.key] = slices.Insert(k.queues[d.key], at, d)
	k.count++
	k.bytes += evtlog.Size(d.record.Fields)
}

// prepend puts deliveries back in front of their busy key.
func (k *keyQueues) prepend(key string, deliveries []*delivery) {
	if len(deliveries) == 0 {
		return
	}
	k.queues[key] = slices.Concat(deliveries, k.queues[key])
	k.count += len(deliveries)
	for _, d := range deliveries {
		k.bytes += evtlog.Size(d.record.Fields)
	}
}

// advance returns the next delivery of a key. If none waits, it frees the key and returns nil.
func (k *keyQueues) advance(key string) *delivery {
	queue := k.queues[key]
	if len(queue) == 0 {
		delete(k.queues, key)
		return nil
	}
	k.queues[key] = queue[1:]
	k.count--
	k.bytes -= evtlog.Size(queue[0].record.Fields)
	return queue[0]
}

// keepsKey reports whether an ended delivery keeps its key blocked until the loop has decided what
// to do with it.
func (d *delivery) keepsKey() bool { return d.keyed && (d.failed() || d.lost) }

// park queues a copy of an ended delivery in front of its key, until due.
func (p *workers) park(d delivery, due time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	d.suspect = d.suspect && !d.handlerCalled()
	d.due = due
	d.uncounted = true
	d.err = nil
	p.queue.keys.park(&d)
}

// unblock lets the key of an ended delivery continue without it.
func (p *workers) unblock(d *delivery) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if d.keepsKey() {
		p.queue.advanceKey(d.key)
		p.start()
	}
}

// unpark starts the parked deliveries that are due, if mayStart is true, and records when the next
// is due.
func (p *workers) unpark(now time.Time, mayStart bool) (started bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var next time.Time
	for key, d := range p.queue.keys.parked {
		due := d.due
		if d.lost {
			due = now
		}
		switch {
		case mayStart && !due.After(now):
			delete(p.queue.keys.parked, key)
			p.queue.advanceKey(key)
			started = true
		case next.IsZero() || due.Before(next):
			next = due
		}
	}
	p.queue.keys.unparkAt = next
	p.start()
	return started
}

// isParked reports whether a delivery of the record waits for its backoff.
func (p *workers) isParked(id evtlog.ID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, d := range p.queue.keys.parked {
		if d.record.ID == id {
			return true
		}
	}
	return false
}

// makeDue ends the backoff of a record's parked deliveries. The next unpark starts them.
func (p *workers) makeDue(id evtlog.ID, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, d := range p.queue.keys.parked {
		if d.record.ID == id {
			d.due = now
		}
	}
}

// blocker returns the failing or hung key with the longest queue. A delivery counts as hung if it
// started before stuckSince.
func (p *workers) blocker(stuckSince time.Time) (worst blockedKey, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	consider := func(d *delivery, problem string, behind int) {
		if !ok || behind > worst.behind || behind == worst.behind && d.record.ID.Less(worst.first) {
			worst, ok = blockedKey{d.key, problem, d.record.ID, behind}, true
		}
	}
	for key, d := range p.queue.keys.parked {
		consider(d, "fails", len(p.queue.keys.queues[key])-1)
	}
	for _, w := range p.busy {
		if d := w.current; d.started.Before(stuckSince) {
			consider(d, "hangs", len(p.queue.keys.queues[d.key]))
		} else if !d.due.IsZero() {
			consider(d, "fails", len(p.queue.keys.queues[d.key]))
		}
	}
	return worst, ok
}

// blockedKey describes a key whose first record holds up those behind it.
type blockedKey struct {
	key, problem string
	first        evtlog.ID
	behind       int
}
