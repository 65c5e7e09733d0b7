package follow

import (
	"container/list"
	"sync"
)

const (
	// budgetBytes limits the records that a runtime buffers for the followers of all streams and keys.
	budgetBytes = 32 << 20
	// recordOverhead is roughly the memory of a buffered record without its fields.
	recordOverhead = 96
)

// bufferBudget limits the total size of a runtime's buffers, by emptying those that were filled least
// recently. Their followers have usually received the records already, and otherwise read them from the log.
// The zero value is ready, and is safe for concurrent use.
type bufferBudget struct {
	// mu is acquired after the lock of a buffer.
	mu    sync.Mutex
	bytes int
	// order contains each *buffer that has records, the least recently filled first.
	order list.List
}

// budgetCharge is the part of the budget that one buffer uses. bufferBudget.mu guards it.
type budgetCharge struct {
	bytes   int
	element *list.Element
}

// update records the current size of s. The caller holds the lock of s.
func (b *bufferBudget) update(s *buffer) {
	b.mu.Lock()
	defer b.mu.Unlock()
	size := s.bytes + len(s.records)*recordOverhead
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

// enforce evicts records until the budget is met. The caller must not hold the lock of any buffer.
func (b *bufferBudget) enforce() {
	for s := b.nextToEvict(); s != nil; s = b.nextToEvict() {
		s.evict()
	}
}

func (b *bufferBudget) nextToEvict() *buffer {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.bytes <= budgetBytes {
		return nil
	}
	return b.order.Front().Value.(*buffer)
}
