// Package archivewait lets callers wait until an archive has their records.
//
// Only a read proves that: the watermark can pass an id whose record Redis has lost. A read
// decompresses a whole commit, so the callers that wait for neighbouring ids share one reader.
package archivewait

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// maxDistance is how far above its position a reader accepts an id. It reads all records in between.
const maxDistance = time.Second

// Waiters has the callers that wait for records of one stream. Set the exported fields before the
// first use. It is safe for concurrent use, and has goroutines only while callers wait.
type Waiters struct {
	Archive archive.Archive
	Stream  evtlog.StreamName
	// Request asks the archiver to work at once. It is called before each read.
	Request func(context.Context)

	mu      sync.Mutex
	readers []*reader
	found   recentIDs
}

// Unconfirmed returns the ids that no recent wait has found in the archive. It saves a consumer from
// repeating the read that has confirmed an append. The other ids were archived, but may have been erased since.
func (w *Waiters) Unconfirmed(ids []evtid.ID) (rest []evtid.ID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, id := range ids {
		if _, found := w.found.search(id); !found {
			rest = append(rest, id)
		}
	}
	return rest
}

const (
	// recentSpan and maxRecent bound a recentIDs. Consumers learn the watermark about once a second, and
	// do not ask about records below it.
	recentSpan = 3 * time.Second
	maxRecent  = 1 << 16
)

// recentIDs is an ascending set that forgets its oldest ids.
type recentIDs []evtid.ID

func (r *recentIDs) search(id evtid.ID) (at int, found bool) {
	if n := len(*r); n == 0 || (*r)[n-1].Less(id) {
		return n, false
	}
	return slices.BinarySearchFunc(*r, id, evtid.ID.Compare)
}

func (r *recentIDs) add(id evtid.ID) {
	at, found := r.search(id)
	if found {
		return
	}
	ids := slices.Insert(*r, at, id)
	oldest := ids[len(ids)-1].UnixMilli() - recentSpan.Milliseconds()
	for len(ids) > maxRecent || ids[0].UnixMilli() < oldest {
		ids = ids[1:]
	}
	*r = ids
}

// Ticket is the wait for one record.
type Ticket struct {
	ID evtid.ID

	done      chan struct{}
	result    error
	cancelled bool
}

// Done is closed once the ticket has its result.
func (t *Ticket) Done() <-chan struct{} { return t.done }

// Err returns the result, after Done: nil if the archive has the record, [evtlog.ErrNotArchived] if it
// has passed the id without the record, or the error of the read.
func (t *Ticket) Err() error { return t.result }

// reader answers tickets in the order of their ids. Waiters.mu guards it.
type reader struct {
	// position is the lowest id that the running read can still answer.
	position evtid.ID
	tickets  []*Ticket // ascending
	stop     context.CancelFunc
}

func (r *reader) accepts(id evtid.ID) bool {
	return !id.Less(r.position) && id.Time().Sub(r.position.Time()) <= maxDistance
}

// Add begins the wait for a record. Call [Waiters.Cancel] if its result is no longer needed.
func (w *Waiters) Add(id evtid.ID) *Ticket {
	t := &Ticket{ID: id, done: make(chan struct{})}
	w.mu.Lock()
	defer w.mu.Unlock()
	r := w.readerFor(id)
	at, _ := slices.BinarySearchFunc(r.tickets, id, func(other *Ticket, id evtid.ID) int { return other.ID.Compare(id) })
	r.tickets = slices.Insert(r.tickets, at, t)
	return t
}

// readerFor returns the oldest reader that accepts id, so that the younger ones end. It starts one if it must.
func (w *Waiters) readerFor(id evtid.ID) *reader {
	for _, r := range w.readers {
		if r.accepts(id) {
			return r
		}
	}
	ctx, stop := context.WithCancel(context.Background())
	r := &reader{position: id, stop: stop}
	w.readers = append(w.readers, r)
	go w.run(ctx, r)
	return r
}

// Cancel ends the waits of those tickets that have no result yet.
func (w *Waiters) Cancel(tickets ...*Ticket) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, t := range tickets {
		t.cancelled = true
	}
	for _, r := range slices.Clone(w.readers) {
		r.tickets = slices.DeleteFunc(r.tickets, func(t *Ticket) bool { return t.cancelled })
		w.stopIfUnused(r)
	}
}

func (w *Waiters) stopIfUnused(r *reader) {
	if len(r.tickets) == 0 {
		r.stop()
		w.readers = slices.DeleteFunc(w.readers, func(other *reader) bool { return other == r })
	}
}

// run reads until r has no tickets.
func (w *Waiters) run(ctx context.Context, r *reader) {
	for {
		first, ok := w.beginRead(r)
		if !ok {
			return
		}
		w.Request(ctx)
		if err := w.read(ctx, r, first); err != nil {
			w.answerThrough(r, evtid.Max, err)
		}
	}
}

// beginRead moves r to its lowest ticket, and returns that id. ok is false if r has no tickets.
func (w *Waiters) beginRead(r *reader) (first evtid.ID, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(r.tickets) == 0 {
		return first, false
	}
	r.position = r.tickets[0].ID
	return r.position, true
}

// read waits until the archive has reached first, and answers the tickets up to its watermark.
func (w *Waiters) read(ctx context.Context, r *reader, first evtid.ID) error {
	for record, err := range tier.SkipGaps(ctx, w.Archive, w.Stream, archive.Range{After: first.Prev(), AtLeast: first}) {
		if err != nil {
			return err
		}
		w.answerRecord(r, record.ID)
		if ctx.Err() != nil { // no ticket is left
			return nil
		}
	}
	w.answerThrough(r, first, evtlog.ErrNotArchived)
	return nil
}

// answerRecord answers the tickets up to a record that a read has returned.
func (w *Waiters) answerRecord(r *reader, id evtid.ID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r.answer(id.Prev(), evtlog.ErrNotArchived)
	r.answer(id, nil)
	w.found.add(id)
	r.position = id.Next()
	w.stopIfUnused(r)
}

func (w *Waiters) answerThrough(r *reader, id evtid.ID, result error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r.answer(id, result)
	w.stopIfUnused(r)
}

// answer gives a result to the tickets up to an id, and removes them.
func (r *reader) answer(through evtid.ID, result error) {
	for len(r.tickets) > 0 && !through.Less(r.tickets[0].ID) {
		r.tickets[0].result = result
		close(r.tickets[0].done)
		r.tickets = r.tickets[1:]
	}
}
