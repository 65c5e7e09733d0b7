package archiver

import (
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/trimming"
)

// MemoryBudget limits the memory that all streams use in Redis. It must be safe for concurrent use.
type MemoryBudget interface {
	// NoteProgress is called after records were archived. It must not block.
	NoteProgress()
	trimming.Budget
}

// evictionRequested starts a cycle for [Archiver.Evict]. At most one is in the mailbox.
type evictionRequested struct{}

// Evict asks the running actor to archive and trim the records up to and including through, even if
// the retention policy would keep them. It never blocks. The request applies to one cycle, so call
// Evict again while memory is short.
func (a *Archiver) Evict(through evtid.ID) {
	a.evictThrough.Store(&through)
	a.evictions.Notify(evictionRequested{})
}

// takeEviction returns and clears the pending request of [Archiver.Evict]. It returns the zero ID
// if there is none.
func (a *Archiver) takeEviction() evtid.ID {
	through := a.evictThrough.Swap(nil)
	if through == nil {
		return evtid.ID{}
	}
	return *through
}

// scheduleEviction starts the next cycle immediately, unless the actor is backing off after a failure.
func (a archiverActor) scheduleEviction() {
	a.evictions.MarkReceived()
	if a.evictThrough.Load() != nil && a.Err() == nil {
		a.self.After(0, tick{})
	}
}
