package entity

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/actors/deadlines"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
)

// An entity fires its own overdue deadlines at the start of each turn, and the append's precondition
// makes each deadline fire once. For a key that receives no calls, the scheduler in package deadlines
// starts a turn. The scheduler learns the time from a mark in the append that changes the deadline.

// markedDeadline is the newest [deadlines.Mark] of a key, and the ID of the record that contains it.
type markedDeadline struct {
	At int64     `json:"at"`
	ID evtlog.ID `json:"id"`
}

// wake fires the key's overdue deadlines, and waits until the resulting state is archived.
func (es *Entities[S, E]) wake(ctx context.Context, key string, background bool) (entitylog.Woken, error) {
	r := es.call(ctx, key, &call[S, E]{background: background})
	if r.err != nil {
		return entitylog.Woken{Unreadable: isUnreadable(r.err)}, r.err
	}
	woken := entitylog.Woken{Next: deadlines.Millis(r.deadline), Anchor: r.anchor, Last: r.ID, Marked: r.markedAt != 0}
	if r.finished {
		woken.FinishedKey, woken.Next = key, removalTime(r.ID, r.markedAt, es.cfg.KeepFinished)
	}
	return woken, es.waitArchived(ctx, r)
}

// isUnreadable reports whether an error means that this release cannot rebuild a key. The scheduler
// retries after ErrGap, which a loss of Redis during the read can cause.
func isUnreadable(err error) bool {
	return errors.As(err, new(*brokenError)) && !errors.Is(err, evtlog.ErrGap)
}

// anchorAfter returns [entitylog.Woken.Anchor] as it is after the given records have been appended to v.
func (v *version[S]) anchorAfter(records []evtlog.Record) evtlog.ID {
	if len(records) == 0 {
		return cmp.Or(v.marked.ID, v.first)
	}
	last := records[len(records)-1]
	if _, marked := deadlines.MarkOf(last); marked {
		return last.ID
	}
	return cmp.Or(v.marked.ID, v.first, records[0].ID)
}

// fireOverdue appends the events of the deadlines that have passed, and returns errRedraft if it has
// written any.
func (e *entity[S, E]) fireOverdue(t *turn[S, E], d *draft[S, E], fresh bool) error {
	if !e.cfg.isScheduled() {
		return nil
	}
	if err := d.addOverdue(); err != nil {
		if !fresh {
			return errStale // another process may have cleared the deadline
		}
		return err
	}
	if len(d.records) == 0 {
		return nil
	}
	if err := e.write(t, d); err != nil {
		return err
	}
	e.queues.endWrite(t)
	return errRedraft
}

// addOverdue fills an empty draft with the events of as many overdue deadlines as fit into one append.
func (d *draft[S, E]) addOverdue() error {
	if d.base.count == 0 { // never fire for a key without records, because even a read could then recreate an erased key
		return nil
	}
	err := d.run(nil, func() error {
		d.updateDeadline()
		return nil
	})
	d.baseDeadline, d.baseFinished = d.deadline, d.finished
	for err == nil && d.isOverdue() && !d.full {
		err = d.run(nil, d.addDeadlineEvents)
	}
	return err
}

// addDeadlineEvents calls OnDeadline once.
func (d *draft[S, E]) addDeadlineEvents() error {
	due := d.deadline
	encoded, err := d.encode(d.cfg.OnDeadline(*mustCopy(d.state), d.now), nil)
	if err != nil {
		return fmt.Errorf("cannot store the events of OnDeadline: %w", err)
	}
	if !d.hasRoomFor(encoded) {
		d.full = true
		return nil
	}
	d.apply(encoded)
	if !d.deadline.IsZero() && !d.deadline.After(due) {
		return fmt.Errorf("the deadline %s is still due after the events of OnDeadline; return events that clear the deadline or move it forward", formatTime(due))
	}
	return nil
}

func (d *draft[S, E]) updateDeadline() {
	if d.cfg.Deadline != nil {
		d.deadline = d.cfg.Deadline(*d.state)
	}
	d.finished = d.cfg.Finished != nil && d.deadline.IsZero() && d.cfg.Finished(*d.state)
}

func (d *draft[S, E]) isOverdue() bool { return !d.deadline.IsZero() && !d.deadline.After(d.now) }

// markDeadline adds a mark to the draft's last record if the draft changes the deadline, or if the key's
// last mark would wake the entity too late. Otherwise the last mark stays in force even if this release
// does not know its deadline, because the release that wrote the mark may still need the timer.
func (d *draft[S, E]) markDeadline() {
	at := deadlines.Millis(d.deadline)
	unchanged := d.deadline.Equal(d.baseDeadline) && !deadlines.IsEarlier(at, d.base.marked.At)
	if d.cfg.Deadline == nil || unchanged {
		return
	}
	last := &d.records[len(d.records)-1]
	last.Fields = append(last.Fields, deadlines.Mark{At: at, Replaces: d.base.marked.ID}.Field())
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
