package entity

import (
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/deadlines"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// draft accumulates the results of several calls to one entity, so that their events can be written
// in a single atomic append. A draft performs no I/O and never modifies the entity's state, so
// there is nothing to roll back if the append fails.
type draft[S, E any] struct {
	cfg *Config[S, E]
	key string
	// state starts as the entity's state, and is copied before the first event is applied.
	state *S
	// base is the entity's version before this draft.
	base *version[S]

	// now is the time with which deadlines are compared.
	now time.Time
	// removedThrough is the newest ID at which a record of the key may have been trimmed or lost.
	removedThrough evtlog.ID
	// deadline and baseDeadline are the deadlines of state and of base.
	deadline, baseDeadline time.Time
	// finished and baseFinished are true if that state is finished and has no deadline.
	finished, baseFinished bool
	// entities provides the watchdog for application code.
	entities *Entities[S, E]

	records []evtlog.Record
	bytes   int
	// full is true once some events have to wait for the next append.
	full      bool
	decisions []decision[S, E]
	// causes lists the effects in records, and newSources lists their sources that base does not have.
	causes     []cause
	newSources []string
	// requests locates the DoOnce commands in records, by request ID.
	requests map[string]recordRange
}

// newDraft returns an empty draft for a turn.
func (h *history[S, E]) newDraft(t *turn[S, E]) *draft[S, E] {
	return &draft[S, E]{
		cfg: &h.cfg, key: h.key, state: h.state, base: new(h.version),
		now: t.now, entities: h.Entities,
		removedThrough: evtid.Later(h.removedThrough, h.checkedRemovals.Through),
		decisions:      make([]decision[S, E], 0, len(t.calls)),
	}
}

// decision is the provisional result of one call. It is returned to the caller only after the draft
// has been validated against the log.
type decision[S, E any] struct {
	call   *call[S, E]
	events []E
	// commandErr is the error that the command returned. failure is any other error, such as a
	// panic or an event that cannot be encoded.
	commandErr, failure error
	duplicate           bool
	// end and deadline are the draft's number of records and its deadline after this call.
	end      int
	deadline time.Time
	// finished is the value of draft.finished after this call.
	finished bool
}

func (d decision[S, E]) writes() bool { return len(d.events) > 0 }

// addAll runs the calls' commands in order, until the append is full or a deadline must fire first.
// Each command sees the effects of the previous ones. If a call makes the draft's state unusable,
// addAll marks that call and returns the reason. The caller must then build a new draft, which fails
// the call without running it.
func (d *draft[S, E]) addAll(calls []*call[S, E]) error {
	for _, c := range calls {
		if d.full || d.isOverdue() {
			break
		}
		if err := d.add(c); err != nil {
			c.draftErr = err
			return err
		}
	}
	return nil
}

// add records the result of one call, and runs its command if necessary.
func (d *draft[S, E]) add(c *call[S, E]) error {
	switch {
	case c.abandoned.Load():
	case c.duplicate || slices.Contains(d.causes, c.cause) || d.containsRequest(c):
		d.addDecision(decision[S, E]{call: c, duplicate: true})
	case c.draftErr != nil:
		d.addDecision(decision[S, E]{call: c, failure: c.draftErr})
	case c.decide == nil:
		d.addDecision(decision[S, E]{call: c})
	default:
		return d.run(c, func() error { return d.addCommand(c) })
	}
	return nil
}

// run calls application code under the watchdog, and returns a panic as an error. c is nil unless the
// code belongs to a call.
func (d *draft[S, E]) run(c *call[S, E], code func() error) error {
	watchdog := d.entities.watch(d.key, c)
	defer watchdog.stop()
	return supervise.Catch(code)
}

// addCommand runs a command and records the result. If the events do not fit into this append, the
// call remains undecided.
func (d *draft[S, E]) addCommand(c *call[S, E]) error {
	if c.isEffect() {
		if err := d.checkNewEffect(c.cause); err != nil {
			d.addDecision(decision[S, E]{call: c, failure: err})
			return nil
		}
	}
	mustWait := d.dependsOnDraft(c)
	events, commandErr := c.decide(*mustCopy(d.state))
	if commandErr != nil {
		d.addDecision(decision[S, E]{call: c, commandErr: commandErr})
		return nil
	}
	if len(events) == 0 {
		d.addDecision(decision[S, E]{call: c})
		return nil
	}
	encoded, err := d.encode(events, c)
	if err != nil {
		d.addDecision(decision[S, E]{call: c, failure: err})
		return nil
	}
	if mustWait || !d.hasRoomFor(encoded) {
		d.full = true
		return nil
	}
	d.apply(encoded)
	if c.isEffect() {
		d.addCause(c.cause)
	}
	if c.request != nil {
		d.addRequest(c.request, len(events))
	}
	d.addDecision(decision[S, E]{call: c, events: events})
	return nil
}

// apply adds events to the draft. Applying them before the append ensures that an event that makes
// Apply panic is never stored.
func (d *draft[S, E]) apply(encoded []encodedEvent[E]) {
	if len(d.records) == 0 {
		d.state = mustCopy(d.state)
	}
	for _, e := range encoded {
		d.cfg.Apply(d.state, e.decoded)
		d.records = append(d.records, evtlog.Record{Fields: e.fields})
	}
	d.bytes += encodedSize(encoded)
	d.updateDeadline()
}

func (d *draft[S, E]) addDecision(decided decision[S, E]) {
	decided.end = len(d.records)
	decided.deadline, decided.finished = d.deadline, d.finished
	d.decisions = append(d.decisions, decided)
}

// resultOf returns the result of a successful call. The draft's records must have been appended.
func (d *draft[S, E]) resultOf(decided decision[S, E]) result[S, E] {
	r := result[S, E]{deadline: decided.deadline, Result: Result[S, E]{
		Events: decided.events, ID: d.base.last, Duplicate: decided.duplicate,
		cfg: d.cfg, base: d.base.state, records: d.records[:decided.end],
	}}
	if decided.call.decide == nil {
		r.anchor = d.base.anchorAfter(r.records)
		r.finished, r.markedAt = decided.finished, d.base.marked.At
	}
	if decided.end == len(d.records) {
		r.base, r.records = d.state, nil
	}
	if decided.end > 0 {
		r.ID = d.records[decided.end-1].ID
	} else {
		r.beforeUnnumbered = d.base.beforeUnnumbered
	}
	if decided.duplicate && decided.call.request != nil {
		r.Events, r.ID, r.err = d.original(decided.call.request)
	}
	return r
}

// maxAppendBytes leaves room for the mark of a deadline. A finished key's mark has the time 0, so that
// room also suffices for [deadlines.FinishedField].
const maxAppendBytes = evtlog.MaxRecordBytes - deadlines.MaxFieldBytes

func fitsInAppend(records, bytes int) bool {
	return records <= wire.MaxAtomicRecords && bytes <= maxAppendBytes
}

func (d *draft[S, E]) hasRoomFor(encoded []encodedEvent[E]) bool {
	return fitsInAppend(len(d.records)+len(encoded), d.bytes+encodedSize(encoded))
}

// encodedEvent holds an event's record fields, and the event decoded back from those fields.
// Applying the decoded copy guarantees the same state as a later replay.
type encodedEvent[E any] struct {
	fields  []evtlog.Field
	decoded E
}

func encodedSize[E any](encoded []encodedEvent[E]) (bytes int) {
	for _, e := range encoded {
		bytes += evtlog.Size(e.fields)
	}
	return bytes
}

// encode encodes events, numbering them to follow the records already in the draft. The last event
// names the cause or the request of c, which is nil for the events of a deadline.
func (d *draft[S, E]) encode(events []E, c *call[S, E]) ([]encodedEvent[E], error) {
	encoded := make([]encodedEvent[E], len(events))
	for i, event := range events {
		seq := d.base.count + int64(len(d.records)+i+1)
		fields, err := d.cfg.marshal(d.key, seq, event)
		if err != nil {
			return nil, err
		}
		decoded, err := d.cfg.roundTrip(event, fields)
		if err != nil {
			return nil, err
		}
		if version := d.entities.timerVersion; version != "" {
			fields = append(fields, evtlog.F(deadlines.VersionField, version))
		}
		encoded[i] = encodedEvent[E]{fields, decoded}
	}
	if c != nil {
		last := &encoded[len(encoded)-1]
		if c.isEffect() {
			last.fields = append(last.fields, c.cause.field())
		} else if c.request != nil {
			last.fields = c.request.addTo(last.fields, len(events))
		}
	}
	if bytes := encodedSize(encoded); !fitsInAppend(len(events), bytes) {
		return nil, fmt.Errorf("%w: the command returned %d events of %d bytes in total, but the limits are %d events and %d bytes; split the command",
			evtlog.ErrTooLarge, len(events), bytes, wire.MaxAtomicRecords, maxAppendBytes)
	}
	return encoded, nil
}
