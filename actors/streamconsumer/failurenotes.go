package streamconsumer

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// A member stores each failed record's last error in Redis as a failure note, so that operators can
// see it from any process. The note is removed when the record is finished. A group without
// failures sends no command for notes.

// failureNotes buffers the changes that have not been written to Redis yet. Only the field stored
// is safe for concurrent use.
type failureNotes struct {
	unsent map[evtid.ID]failureNote
	// sendAt delays the next write after one that has failed.
	sendAt time.Time
	// stored is true if Redis may have notes of the group.
	stored atomic.Bool
}

// failureNote is a new error, or the removal of a note if finished is true.
type failureNote struct {
	finished bool
	text     string
	due      time.Time
}

func (n *failureNotes) set(id evtid.ID, note failureNote) {
	if n.unsent == nil {
		n.unsent = map[evtid.ID]failureNote{}
	}
	n.unsent[id] = note
}

// failed notes the error of an attempt, and the time of the next one.
func (n *failureNotes) failed(id evtid.ID, text string, due time.Time) {
	n.set(id, failureNote{text: text[:min(len(text), redislog.MaxReason)], due: due})
}

// finished schedules the removal of the note of a record that needs no more attempts.
func (n *failureNotes) finished(id evtid.ID) {
	delete(n.unsent, id)
	if n.stored.Load() {
		n.set(id, failureNote{finished: true})
	}
}

// changes returns the changes that are to be written now.
func (n *failureNotes) changes(now time.Time) (changes []redislog.FailureChange) {
	if now.Before(n.sendAt) {
		return nil
	}
	for id, note := range n.unsent {
		changes = append(changes, redislog.FailureChange{ID: id, Finished: note.finished, Text: note.text, Backoff: note.due.Sub(now)})
	}
	return changes
}

// sent records the result of a write. After an error, the failures are kept for the next write.
func (n *failureNotes) sent(err error, now time.Time) {
	for id, note := range n.unsent {
		if !note.finished {
			n.stored.Store(true)
		}
		if err == nil || note.finished {
			delete(n.unsent, id)
		}
	}
	if err != nil {
		n.sendAt = now.Add(cleanupTimeout)
	}
}

// storeFailures writes the changed notes. An error does not end the loop, because no delivery depends on them.
func (m *member) storeFailures() {
	if len(m.notes.unsent) == 0 {
		return
	}
	changes := m.notes.changes(time.Now())
	if len(changes) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(m.workers.base, cleanupTimeout)
	defer cancel()
	lost, err := m.ports.log.NoteFailures(ctx, m.name(), changes)
	m.notes.sent(err, time.Now())
	if err != nil && ctx.Err() == nil {
		m.cfg.Logger.Warn("cannot store handler errors for the pending list", "err", err)
	}
	if lost > 0 {
		m.requests.markReleased()
	}
}

// pruneFailures removes the notes of finished records. It is safe for concurrent use.
func (m *member) pruneFailures(ctx context.Context) {
	if !m.notes.stored.Load() || m.name() == "" {
		return
	}
	if err := m.ports.log.PruneFailures(ctx); err != nil {
		m.cfg.Logger.Debug("cannot remove handler errors of finished records", "err", err)
	}
}
