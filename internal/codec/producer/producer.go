// Package producer has the rules for the idempotent producers of the Durable Streams protocol, which
// number their batches. Package httplog applies the rules, and the runtime stores the state.
//
// A batch is one or more atomic appends, its parts. Each part has an idempotency key, by which a
// repeat is recognised. The rules here are for a part that is no repeat.
//
// The package does no I/O.
package producer

import (
	"cmp"
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
)

// Position is the place of a part among all parts of its producer. Each number counts from 0.
type Position struct{ Epoch, Seq, Part uint64 }

const positionFormat = "%d.%d.%d"

// String returns the form that Redis and the records store.
func (p Position) String() string { return fmt.Sprintf(positionFormat, p.Epoch, p.Seq, p.Part) }

// ParsePosition is the inverse of [Position.String].
func ParsePosition(text string) (p Position, err error) {
	if _, err := fmt.Sscanf(text, positionFormat, &p.Epoch, &p.Seq, &p.Part); err != nil {
		return p, fmt.Errorf("%.40q is not the position of a producer: %w", text, err)
	}
	return p, nil
}

func (p Position) compare(q Position) int {
	return cmp.Or(cmp.Compare(p.Epoch, q.Epoch), cmp.Compare(p.Seq, q.Seq), cmp.Compare(p.Part, q.Part))
}

// Part is one atomic append of a producer.
type Part struct {
	// Producer is the name that the client has chosen.
	Producer string
	At       Position
	// Last is true if the part ends its batch.
	Last bool
	// Expected is the [State.Next] that the append requires. nil requires an unknown producer.
	Expected *Position
}

// Next returns the position of the part that follows p in its epoch.
func (p Part) Next() Position {
	if p.Last {
		return Position{Epoch: p.At.Epoch, Seq: p.At.Seq + 1}
	}
	return Position{Epoch: p.At.Epoch, Seq: p.At.Seq, Part: p.At.Part + 1}
}

// IdempotencyKey returns the key of the part. No HTTP header can have it, because it has a NUL.
func (p Part) IdempotencyKey() string { return "\x00" + p.At.String() + " " + p.Producer }

// State is what Redis knows about a producer.
type State struct {
	// Next is the position after the last stored part, nil for an unknown producer.
	Next *Position
	// Last is the id of the last record of that part.
	Last evtlog.ID
	// Recent is true if that record is within the stream's idempotency window, and newer than the last
	// restore of its keys. Any other state may lack confirmed parts: a restore reads only the window, and
	// a loss of Redis may have taken the newest records.
	Recent bool
}

// StateError is an append whose [Part.Expected] did not hold. Nothing was written.
type StateError struct{ State State }

// Error implements error.
func (e *StateError) Error() string { return "the producer is not at the expected position" }

// Log is a stream, or one of its keys.
type Log interface {
	// Append is AppendAtomic for a part. It stores the state of the producer in the same step. If
	// the part is no repeat and its Expected does not hold, the error is a [*StateError].
	// rest has the later records of the batch, or is nil. A repeat must have the same ones.
	Append(ctx context.Context, part Part, records, rest [][]evtlog.Field) (id evtlog.ID, repeated bool, err error)
	// AppendConditional is Append for a batch that has a guard in place of a producer.
	AppendConditional(ctx context.Context, guard evtlog.Precondition, records, rest [][]evtlog.Field) (id evtlog.ID, repeated bool, err error)
	// State returns the state of a producer.
	State(ctx context.Context, producer string) (State, error)
}

// Verdict says what to do with a part.
type Verdict int

const (
	// Accept means that the part is the next one.
	Accept Verdict = iota
	// Behind means that the producer has passed the position, or has begun a later epoch.
	Behind
	// Gap means that an earlier part is missing.
	Gap
	// Unsure means that an earlier part is missing, or that Redis has forgotten it.
	Unsure
)

// Decide returns the verdict for a part at a position. With Gap and Unsure, missing is the batch
// that the client has to wait for.
func Decide(state State, at Position) (verdict Verdict, missing uint64) {
	next := Position{Epoch: at.Epoch}
	if state.Next != nil && state.Next.Epoch >= at.Epoch {
		next = *state.Next
	}
	switch order := at.compare(next); {
	case order < 0:
		return Behind, 0
	case order == 0:
		return Accept, 0
	case state.Recent:
		return Gap, next.Seq
	}
	return Unsure, max(at.Seq, 1) - 1
}
