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

// draft is one atomic append, with the calls that were decided for it. It does no I/O, and does not
// change the entity's state. So a failed or uncertain append leaves nothing to undo.
type draft[S, E any] struct {
	cfg *Config[S, E]
	key string
	// state is the entity's own until the first event, and then a copy. count is the number of events before the draft.
	state S
	count int64

	records   []evtlog.Record
	bytes     int
	decisions []decision[S, E]
}

// decision has the events of a call, or the reason why it has none. It is the answer once the log has confirmed the draft.
type decision[S, E any] struct {
	call   *call[S, E]
	events []E
	// refusal is the error of decide, and fault any other reason.
	refusal, fault error
}

func (d decision[S, E]) writes() bool { return len(d.events) > 0 }

// addAll decides calls, each on the state that the earlier ones leave, until the append is full. After a
// panic it returns that, and the draft is void. The next draft fails the call that has panicked.
func (d *draft[S, E]) addAll(calls []*call[S, E]) error {
	var current *call[S, E]
	err := supervise.Catch(func() error {
		for _, current = range calls {
			if current.left.Load() {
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
		current.panicked = err
	}
	return err
}

// add decides one call. It returns false if its events must wait for the next append.
func (d *draft[S, E]) add(c *call[S, E]) bool {
	if c.decide == nil || c.panicked != nil {
		d.decisions = append(d.decisions, decision[S, E]{call: c, fault: c.panicked})
		return true
	}
	events, refusal := c.decide(d.cfg.Clone(d.state))
	if refusal != nil || len(events) == 0 {
		d.decisions = append(d.decisions, decision[S, E]{call: c, refusal: refusal})
		return true
	}
	encoded, bytes, err := d.encode(events)
	if err != nil {
		d.decisions = append(d.decisions, decision[S, E]{call: c, fault: err})
		return true
	}
	if !fits(len(d.records)+len(encoded), d.bytes+bytes) {
		return false
	}
	if len(d.records) == 0 {
		d.state = d.cfg.Clone(d.state)
	}
	for _, e := range encoded {
		d.cfg.Apply(&d.state, e.decoded) // before the append: an event on which Apply panics must not enter the log
		d.records = append(d.records, evtlog.Record{Fields: e.fields})
	}
	d.bytes += bytes
	d.decisions = append(d.decisions, decision[S, E]{call: c, events: events})
	return true
}

func fits(records, bytes int) bool {
	return records <= wire.MaxAtomicRecords && bytes <= evtlog.MaxRecordBytes
}

// encodedEvent has the fields of an event's record, and the event as a rebuild will decode it from them.
type encodedEvent[E any] struct {
	fields  []evtlog.Field
	decoded E
}

// encode encodes the events that would follow the draft's records.
func (d *draft[S, E]) encode(events []E) (encoded []encodedEvent[E], bytes int, err error) {
	encoded = make([]encodedEvent[E], len(events))
	for i, event := range events {
		seq := d.count + int64(len(d.records)+i+1)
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
	if !fits(len(events), bytes) {
		return nil, 0, fmt.Errorf("%w: %d events of %d bytes; a command has up to %d events of %d bytes together, so split it",
			evtlog.ErrTooLarge, len(events), bytes, wire.MaxAtomicRecords, evtlog.MaxRecordBytes)
	}
	return encoded, bytes, nil
}

// marshal returns the fields of the record of an event, which is number seq of its key.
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

// unmarshalOnlyType decodes as [evtlog.Typed] does, which rejects a record that may be of another type.
func unmarshalOnlyType[E any](r evtlog.Record) (event E, err error) {
	keep := evtlog.Typed(func(_ context.Context, _ evtlog.Delivery, decoded E) error {
		event = decoded
		return nil
	})
	if dead := keep(context.Background(), evtlog.Delivery{Record: r}); dead != nil {
		return event, errors.New(dead.Error()) // a handler that returned a DeadError would give up its own record
	}
	return event, nil
}
