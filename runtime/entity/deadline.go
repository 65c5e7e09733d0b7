package entity

import (
	"context"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/actors/deadlines"
)

// An entity fires its own overdue deadlines at the start of each turn, and the append's precondition
// makes each deadline fire once. For a key that receives no calls, the scheduler in package deadlines
// starts a turn. The scheduler learns the time from a mark in the append that changes the deadline.

// markedDeadline is the newest [deadlines.Mark] of a key, and the ID of the record that contains it.
type markedDeadline struct {
	At int64     `json:"at"`
	ID evtlog.ID `json:"id"`
}

// wake fires the key's overdue deadlines, and waits until the resulting state is archived. It returns
// the next deadline in Unix milliseconds, or zero, and the ID of the key's last record.
func (es *Entities[S, E]) wake(ctx context.Context, key string) (next int64, last evtlog.ID, err error) {
	r := es.call(ctx, key, &call[S, E]{})
	if r.err != nil {
		return 0, evtlog.ID{}, r.err
	}
	return deadlines.Millis(r.deadline), r.ID, es.waitArchived(ctx, r)
}

// fireOverdue appends the events of the deadlines that have passed, and returns errRedraft if it has
// written any.
func (e *entity[S, E]) fireOverdue(t *turn[S, E], d *draft[S, E], fresh bool) error {
	if e.cfg.Deadline == nil {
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
	d.baseDeadline = d.deadline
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
}

func (d *draft[S, E]) isOverdue() bool { return !d.deadline.IsZero() && !d.deadline.After(d.now) }

// markDeadline adds a mark to the draft's last record if the deadline has changed. It compares the new
// deadline with both the key's last mark and the deadline of the previous state, because the
// scheduler's timer may be set to either time. The two times can differ if the key has a record that
// no entity wrote, or if the Deadline function has changed.
func (d *draft[S, E]) markDeadline() {
	at := deadlines.Millis(d.deadline)
	unchanged := at == d.base.marked.At && d.deadline.Equal(d.baseDeadline)
	if d.cfg.Deadline == nil || unchanged {
		return
	}
	last := &d.records[len(d.records)-1]
	last.Fields = append(last.Fields, deadlines.Mark{At: at, Replaces: d.base.marked.ID}.Field())
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
