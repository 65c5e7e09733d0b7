package streamconsumer

import (
	"container/heap"
	"sync"
	"time"

	"github.com/evtlog/evtlog/evtid"
)

// retries schedules the next attempt of each failed record. The schedule is only in memory, so
// after a restart all pending records are retried immediately. It is safe for concurrent use.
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

// put schedules a record, even if it is scheduled already.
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

// waits reports whether a record's backoff is still running.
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

// takeDue returns the records whose backoff has ended since the last call. They remain registered
// until they are removed or rescheduled.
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
