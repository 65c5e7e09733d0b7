package streamconsumer

// deliveryQueue decides which delivery may start next. Deliveries start in the order in which they
// were added, with two exceptions. A delivery waits while its key is busy. A suspect, which is a
// record whose earlier attempt may have crashed a process, waits until suspects.go releases it. A
// waiting delivery does not block the others, unless a suspect has to run alone.
//
// The queue has no goroutines and no lock. Its owner, workers, provides both.
type deliveryQueue struct {
	maxDeliveries int
	ready         []*delivery
	keys          keyQueues
	suspects      suspectQueue
}

func newDeliveryQueue(maxDeliveries int) deliveryQueue {
	return deliveryQueue{maxDeliveries: maxDeliveries, keys: newKeyQueues()}
}

// Add queues a delivery.
func (q *deliveryQueue) Add(d *delivery) {
	if d.keyed {
		keyFree := q.keys.admit(d)
		if !keyFree {
			return
		}
	}
	q.enqueue(d)
}

// HasNext reports whether a delivery may start.
func (q *deliveryQueue) HasNext() bool { return len(q.ready) > 0 && !q.suspects.alone }

// Next removes and returns the first ready delivery, which must exist. Call Done when it has ended.
func (q *deliveryQueue) Next() *delivery {
	d := q.ready[0]
	q.ready = q.ready[1:]
	if d.suspect {
		q.suspects.running++
	}
	return d
}

// Done records that a delivery has ended. The next delivery of its key becomes ready, unless this delivery
// failed or mayFreeKey is false.
func (q *deliveryQueue) Done(d *delivery, mayFreeKey bool) {
	if d.keyed && !d.keepsKey() && mayFreeKey {
		q.advanceKey(d.key)
	}
	if !d.suspect {
		return
	}
	q.suspects.running--
	if d.handlerCalled() {
		q.suspects.returned++
	}
}

// advanceKey unblocks the next delivery of a key.
func (q *deliveryQueue) advanceKey(key string) {
	next := q.keys.advance(key)
	if next != nil {
		q.enqueue(next)
	}
}

// enqueue queues a delivery whose key is free.
func (q *deliveryQueue) enqueue(d *delivery) {
	// A suspect that crashes the process during another record's last attempt would get that record dead-lettered.
	endangered := d.uncounted && q.isLastAttempt(d) && q.hasSuspects()
	if d.suspect || endangered {
		q.suspects.push(d)
		return
	}
	q.ready = append(q.ready, d)
}

func (q *deliveryQueue) isLastAttempt(d *delivery) bool { return d.attempts == q.maxDeliveries }

// hasSuspects reports whether any suspect is waiting or running.
func (q *deliveryQueue) hasSuspects() bool {
	return len(q.suspects.waiting) > 0 || q.suspects.running > 0
}
