package confirmation

import (
	"context"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// maxDistance is how far ahead of a reader's position an ID may be for that reader to handle it.
// The reader has to read all records in between.
const maxDistance = time.Second

// readBackDelay is how long a reader waits for [Waiters.OnStored] before it reads the archive. A
// record can reach the archive without a confirmation, for example if another process takes over.
const readBackDelay = 50 * time.Millisecond

// ticket represents the wait for one record.
type ticket struct {
	ID evtid.ID

	done   chan struct{}
	result error
	// unbranded is true if the archived record with this ID was written by another Redis client.
	unbranded bool
	cancelled bool
}

// err returns nil if the archive stores the record, [evtlog.ErrNotArchived] if the archive has
// advanced past the ID without the record, or the error from reading the archive. Call err only
// after done is closed.
func (t *ticket) err() error { return t.result }

// ownErr is like err for a record that evtlog has appended. Other Redis clients reserve no IDs,
// so one of their records can have the awaited ID. Such a record confirms nothing.
func (t *ticket) ownErr() error {
	if t.unbranded {
		return evtlog.ErrNotArchived
	}
	return t.result
}

// reader is the state of a goroutine that scans the archive and completes tickets in ID order.
// Waiters.mu protects the fields.
type reader struct {
	// position is the lowest ID that the current read can still return.
	position evtid.ID
	tickets  []*ticket // ascending
	stop     context.CancelFunc
	// confirmations receives a signal after each call of OnStored.
	confirmations chan struct{}
}

func (r *reader) accepts(id evtid.ID) bool {
	return !id.Less(r.position) && id.Time().Sub(r.position.Time()) <= maxDistance
}

// addTicket starts waiting for the record with the given ID. Call cancelTickets if the result is no
// longer needed.
func (w *Waiters) addTicket(id evtid.ID) *ticket {
	t := &ticket{ID: id, done: make(chan struct{})}
	w.mu.Lock()
	defer w.mu.Unlock()
	r := w.readerFor(id)
	at, _ := slices.BinarySearchFunc(r.tickets, id, func(other *ticket, id evtid.ID) int { return other.ID.Compare(id) })
	r.tickets = slices.Insert(r.tickets, at, t)
	return t
}

// readerFor returns a reader that accepts id, and starts one if necessary. It prefers the oldest
// reader, so that newer readers run out of tickets and exit. The caller must hold w.mu.
func (w *Waiters) readerFor(id evtid.ID) *reader {
	for _, r := range w.readers {
		if r.accepts(id) {
			return r
		}
	}
	ctx, stop := context.WithCancel(context.Background())
	r := &reader{position: id, stop: stop, confirmations: make(chan struct{}, 1)}
	w.readers = append(w.readers, r)
	go w.run(ctx, r)
	return r
}

// cancelTickets stops waiting for the given tickets. The done channel of an unfinished ticket is then
// never closed.
func (w *Waiters) cancelTickets(tickets ...*ticket) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, t := range tickets {
		t.cancelled = true
	}
	for _, r := range slices.Clone(w.readers) {
		r.tickets = slices.DeleteFunc(r.tickets, func(t *ticket) bool { return t.cancelled })
		w.stopIfUnused(r)
	}
}

// OnStored completes the tickets for records that this process has just stored in the archive. The
// records must be in ascending order, and there must be at least one.
func (w *Waiters) OnStored(records []evtlog.Record) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.confirmedThrough = records[len(records)-1].ID
	for _, r := range slices.Clone(w.readers) {
		r.confirm(records)
		w.stopIfUnused(r)
	}
}

// confirm completes and removes the tickets for the records. Only a read can fail a ticket.
func (r *reader) confirm(records []evtlog.Record) {
	waiting := r.tickets[:0]
	for _, t := range r.tickets {
		i, stored := slices.BinarySearchFunc(records, t.ID, func(record evtlog.Record, id evtid.ID) int { return record.ID.Compare(id) })
		if stored {
			t.unbranded = records[i].Unbranded
			close(t.done)
		} else {
			waiting = append(waiting, t)
		}
	}
	r.tickets = waiting
	select {
	case r.confirmations <- struct{}{}:
	default:
	}
}

// awaitConfirmation returns false if [Waiters.OnStored] is not called in time.
func (r *reader) awaitConfirmation(ctx context.Context) bool {
	select {
	case <-r.confirmations:
	case <-ctx.Done(): // no ticket is left
	case <-time.After(readBackDelay):
		return false
	}
	return true
}

func (w *Waiters) stopIfUnused(r *reader) {
	if len(r.tickets) == 0 {
		r.stop()
		w.readers = slices.DeleteFunc(w.readers, func(other *reader) bool { return other == r })
	}
}

// run waits and reads until r has no tickets.
func (w *Waiters) run(ctx context.Context, r *reader) {
	for {
		first, isNew, ok := w.beginRead(r)
		if !ok {
			return
		}
		isLocal := w.Request(ctx)
		if isLocal && isNew {
			confirmed := r.awaitConfirmation(ctx)
			if confirmed {
				continue
			}
		}
		if err := w.read(ctx, r, first); err != nil {
			w.completeThrough(r, evtid.Max, err)
		}
	}
}

// beginRead moves r to its lowest ticket, and returns that ID. isNew is true if the ID follows the last
// confirmed batch, so that a later batch should contain it. ok is false if r has no tickets.
func (w *Waiters) beginRead(r *reader) (first evtid.ID, isNew, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(r.tickets) == 0 {
		return first, false, false
	}
	r.position = r.tickets[0].ID
	isNew = !w.confirmedThrough.IsZero() && w.confirmedThrough.Less(r.position)
	return r.position, isNew, true
}

// read waits until the watermark has reached first, and then completes the tickets up to the
// watermark.
func (w *Waiters) read(ctx context.Context, r *reader, first evtid.ID) error {
	for record, err := range tier.SkipGaps(ctx, w.Archive, w.Stream, archive.Range{After: first.Prev(), AtLeast: first}) {
		if err != nil {
			return err
		}
		w.confirmRecord(r, record)
		if ctx.Err() != nil { // no ticket is left
			return nil
		}
	}
	w.completeThrough(r, first, evtlog.ErrNotArchived)
	return nil
}

// confirmRecord completes the tickets for a record that a read has returned. Tickets for lower IDs
// fail, because the read has skipped them.
func (w *Waiters) confirmRecord(r *reader, record evtlog.Record) {
	w.mu.Lock()
	defer w.mu.Unlock()
	id := record.ID
	r.complete(id.Prev(), evtlog.ErrNotArchived)
	for i := 0; i < len(r.tickets) && r.tickets[i].ID == id; i++ {
		r.tickets[i].unbranded = record.Unbranded
	}
	r.complete(id, nil)
	r.position = id.Next()
	w.stopIfUnused(r)
}

func (w *Waiters) completeThrough(r *reader, id evtid.ID, result error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r.complete(id, result)
	w.stopIfUnused(r)
}

// complete sets the result of the tickets at or below through, and removes them.
func (r *reader) complete(through evtid.ID, result error) {
	for len(r.tickets) > 0 && !through.Less(r.tickets[0].ID) {
		r.tickets[0].result = result
		close(r.tickets[0].done)
		r.tickets = r.tickets[1:]
	}
}
