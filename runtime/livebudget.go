package runtime

import (
	"container/list"
	"sync"
)

const (
	// liveBudgetBytes limits the records that a runtime buffers for the followers of all streams and keys.
	liveBudgetBytes = 32 << 20
	// liveRecordOverhead is roughly the memory of a buffered record without its fields.
	liveRecordOverhead = 96
)

// liveBudget limits the total size of a runtime's liveStreams, by emptying those that were filled least
// recently. Their followers have usually received the records already, and otherwise read them from the log.
// The zero value is ready, and is safe for concurrent use.
type liveBudget struct {
	// mu is acquired after the lock of a liveStream.
	mu    sync.Mutex
	bytes int
	// order contains each *liveStream that has records, the least recently filled first.
	order list.List
}

// liveCharge is the part of the budget that one liveStream uses. liveBudget.mu guards it.
type liveCharge struct {
	bytes   int
	element *list.Element
}

// update records the current size of s. The caller holds the lock of s.
func (b *liveBudget) update(s *liveStream) {
	b.mu.Lock()
	defer b.mu.Unlock()
	size := s.bytes + len(s.records)*liveRecordOverhead
	b.bytes += size - s.charge.bytes
	s.charge.bytes = size
	listed := s.charge.element != nil
	switch {
	case size > 0 && listed:
		b.order.MoveToBack(s.charge.element)
	case size > 0:
		s.charge.element = b.order.PushBack(s)
	case listed:
		b.order.Remove(s.charge.element)
		s.charge.element = nil
	}
}

// enforce evicts records until the budget is met. The caller must not hold the lock of any liveStream.
func (b *liveBudget) enforce() {
	for s := b.nextToEvict(); s != nil; s = b.nextToEvict() {
		s.evict()
	}
}

func (b *liveBudget) nextToEvict() *liveStream {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.bytes <= liveBudgetBytes {
		return nil
	}
	return b.order.Front().Value.(*liveStream)
}
