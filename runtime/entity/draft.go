package entity

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// draft accumulates the results of several calls to one entity, so that their events can be written
// in a single atomic append. A draft performs no I/O and never modifies the entity's state, so
// there is nothing to roll back if the append fails.
type draft[S, E any] struct {
	cfg *Config[S, E]
	key string
	// state starts as the entity's state, and is cloned before the first event is applied.
	state S
	// base is the entity's version before this draft.
	base *version[S]

	records   []evtlog.Record
	bytes     int
	decisions []decision[S, E]
}

// newDraft returns an empty draft with room for the given number of calls.
func (h *history[S, E]) newDraft(calls int) *draft[S, E] {
	return &draft[S, E]{cfg: &h.cfg, key: h.key, state: h.state, base: new(h.version), decisions: make([]decision[S, E], 0, calls)}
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
	// end is the number of records in the draft after this call.
	end int
}

func (d decision[S, E]) writes() bool { return len(d.events) > 0 }

// addAll runs the calls' commands in order until the append is full. Each command sees the effects
// of the previous ones. If application code panics, addAll marks the responsible call and returns
// the panic as an error. The caller must then build a new draft, which fails that call without
// running it.
func (d *draft[S, E]) addAll(calls []*call[S, E]) error {
	var current *call[S, E]
	err := supervise.Catch(func() error {
		for _, current = range calls {
			if current.abandoned.Load() {
				continue
			}
			added := d.add(current)
			if !added {
				break
			}
		}
		return nil
	})
	if err != nil {
		current.panicErr = err
	}
	return err
}

// add runs one call's command and records the result. It returns false if the events do not fit
// into this append.
func (d *draft[S, E]) add(c *call[S, E]) bool {
	if c.panicErr != nil {
		d.addDecision(decision[S, E]{call: c, failure: c.panicErr})
		return true
	}
	if c.decide == nil || c.duplicate {
		d.addDecision(decision[S, E]{call: c, duplicate: c.duplicate})
		return true
	}
	events, commandErr := c.decide(d.cfg.Clone(d.state))
	if commandErr != nil {
		d.addDecision(decision[S, E]{call: c, commandErr: commandErr})
		return true
	}
	if len(events) == 0 {
		d.addDecision(decision[S, E]{call: c})
		return true
	}
	encoded, bytes, err := d.encode(events)
	if err != nil {
		d.addDecision(decision[S, E]{call: c, failure: err})
		return true
	}
	if !fitsInAppend(len(d.records)+len(encoded), d.bytes+bytes) {
		return false
	}
	if len(d.records) == 0 {
		d.state = d.cfg.Clone(d.state)
	}
	for _, e := range encoded {
		d.cfg.Apply(&d.state, e.decoded) // apply before appending, so that an event that makes Apply panic is never stored
		d.records = append(d.records, evtlog.Record{Fields: e.fields})
	}
	d.bytes += bytes
	d.addDecision(decision[S, E]{call: c, events: events})
	return true
}

func (d *draft[S, E]) addDecision(decided decision[S, E]) {
	decided.end = len(d.records)
	d.decisions = append(d.decisions, decided)
}

// resultOf returns the result of a successful call. The draft's records must have been appended.
func (d *draft[S, E]) resultOf(decided decision[S, E]) result[S, E] {
	r := result[S, E]{Result: Result[S, E]{
		Events: decided.events, ID: d.base.last, Duplicate: decided.duplicate,
		cfg: d.cfg, base: &d.base.state, records: d.records[:decided.end],
	}}
	if decided.end > 0 {
		r.ID = d.records[decided.end-1].ID
	}
	return r
}

func fitsInAppend(records, bytes int) bool {
	return records <= wire.MaxAtomicRecords && bytes <= evtlog.MaxRecordBytes
}

// encodedEvent holds an event's record fields, and the event decoded back from those fields.
// Applying the decoded copy guarantees the same state as a later replay.
type encodedEvent[E any] struct {
	fields  []evtlog.Field
	decoded E
}

// encode encodes events, numbering them to follow the records already in the draft.
func (d *draft[S, E]) encode(events []E) (encoded []encodedEvent[E], bytes int, err error) {
	encoded = make([]encodedEvent[E], len(events))
	for i, event := range events {
		seq := d.base.count + int64(len(d.records)+i+1)
		fields, err := d.cfg.marshal(d.key, seq, event)
		if err != nil {
			return nil, 0, err
		}
		decoded, err := d.cfg.unmarshal(evtlog.Record{Fields: fields})
		if err != nil {
			return nil, 0, err
		}
		encoded[i] = encodedEvent[E]{fields, decoded}
		bytes += evtlog.Size(fields)
	}
	if !fitsInAppend(len(events), bytes) {
		return nil, 0, fmt.Errorf("%w: the command returned %d events of %d bytes in total, but the limits are %d events and %d bytes; split the command",
			evtlog.ErrTooLarge, len(events), bytes, wire.MaxAtomicRecords, evtlog.MaxRecordBytes)
	}
	return encoded, bytes, nil
}

// marshal returns the record fields for an event. seq is the event's sequence number within its
// key.
func (c *Config[S, E]) marshal(key string, seq int64, event E) ([]evtlog.Field, error) {
	keyed, numbered := evtlog.F(evtlog.KeyField, key), evtlog.F(seqField, strconv.FormatInt(seq, 10))
	if c.Types == nil {
		data, err := evtlog.Marshal(event)
		return append([]evtlog.Field{keyed, numbered}, data...), err
	}
	typed, err := c.Types.Marshal(event)
	fields := append(make([]evtlog.Field, 0, 2+len(typed)), keyed, numbered)
	return append(fields, typed...), err
}

func (c *Config[S, E]) unmarshal(r evtlog.Record) (E, error) {
	if c.Types != nil {
		return c.Types.Unmarshal(r)
	}
	return unmarshalOnlyType[E](r)
}

// unmarshalOnlyType decodes r with [evtlog.Typed], to reuse its check for records of a different
// type.
func unmarshalOnlyType[E any](r evtlog.Record) (event E, err error) {
	keep := evtlog.Typed(func(_ context.Context, _ evtlog.Delivery, decoded E) error {
		event = decoded
		return nil
	})
	if dead := keep(context.Background(), evtlog.Delivery{Record: r}); dead != nil {
		return event, errors.New(dead.Error()) // hide the DeadError, or a handler that passed it on would dead-letter its own record
	}
	return event, nil
}
