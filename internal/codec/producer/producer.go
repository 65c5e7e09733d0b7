// Package producer implements the sequencing rules for idempotent producers in the Durable Streams
// HTTP protocol. As in Kafka, a producer numbers its batches within an epoch, so that the server
// can detect duplicate and missing batches. Package httplog applies the rules, and the runtime
// stores each producer's state. This package performs no I/O.
//
// A batch is written as one or more atomic appends, called parts. Each part has an idempotency key,
// which detects retries. [Decide] handles the parts that were not recognized as retries.
package producer

import (
	"cmp"
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
)

// Position orders a producer's parts by epoch, by batch number within the epoch (Seq), and by part
// number within the batch. All three start at 0.
type Position struct{ Epoch, Seq, Part uint64 }

const positionFormat = "%d.%d.%d"

// String returns the form in which a position is stored in Redis and in records.
func (p Position) String() string { return fmt.Sprintf(positionFormat, p.Epoch, p.Seq, p.Part) }

// ParsePosition is the inverse of [Position.String].
func ParsePosition(text string) (p Position, err error) {
	if _, err := fmt.Sscanf(text, positionFormat, &p.Epoch, &p.Seq, &p.Part); err != nil {
		return p, fmt.Errorf("invalid producer position %.40q: %w", text, err)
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
	// At is the position of this part.
	At Position
	// Last is true if the part ends its batch.
	Last bool
	// Expected is the value that [State.Next] must have for the append to succeed. If it is nil,
	// the producer must have no stored state.
	Expected *Position
}

// Next returns the position of the part that follows p in its epoch.
func (p Part) Next() Position {
	if p.Last {
		return Position{Epoch: p.At.Epoch, Seq: p.At.Seq + 1}
	}
	return Position{Epoch: p.At.Epoch, Seq: p.At.Seq, Part: p.At.Part + 1}
}

// IdempotencyKey returns the part's idempotency key. It begins with a NUL byte, so it cannot
// collide with an idempotency key from an HTTP header.
func (p Part) IdempotencyKey() string { return "\x00" + p.At.String() + " " + p.Producer }

// State is a producer's progress, as stored in Redis.
type State struct {
	// Next is the position after the last stored part, nil for an unknown producer.
	Next *Position
	// Last is the ID of the last record that the producer appended.
	Last evtlog.ID
	// Recent reports whether the state is known to be current. That requires Last to be within the
	// stream's idempotency window, and newer than the last restore of idempotency keys from the
	// archive. An older state may omit acknowledged parts, because a restore reads only that
	// window, and Redis may have lost the newest records.
	Recent bool
}

// StateError is returned when a producer is not at [Part.Expected]. It contains the actual state.
// Nothing was written.
type StateError struct{ State State }

// Error implements error.
func (e *StateError) Error() string { return "the producer is not at the expected position" }

// Log is the destination of a producer's appends, either a stream or one key of a stream.
type Log interface {
	// Append atomically appends the records of one part and updates the producer's state. It
	// returns a [*StateError] if the part is not a duplicate and the producer is not at
	// part.Expected.
	//
	// rest contains the batch's later records, or is nil. They are not written, but a retry must
	// supply the same records.
	Append(ctx context.Context, part Part, records, rest [][]evtlog.Field) (id evtlog.ID, duplicate bool, err error)
	// AppendConditional is like Append, but checks a precondition instead of a producer's position.
	AppendConditional(ctx context.Context, precondition evtlog.Precondition, records, rest [][]evtlog.Field) (id evtlog.ID, duplicate bool, err error)
	// State returns the state of a producer.
	State(ctx context.Context, producer string) (State, error)
}

// Verdict is the result of comparing a part's position with the producer's state.
type Verdict int

const (
	// Accept means that the part is next in sequence.
	Accept Verdict = iota
	// Behind means that the producer has passed the position, or has begun a later epoch.
	Behind
	// Gap means that an earlier part is missing.
	Gap
	// Unsure means that an earlier part appears to be missing, but the stored state may be out of
	// date.
	Unsure
)

// Decide returns the verdict for a part at the given position. For Gap and Unsure, missing is the
// sequence number of the batch that must be stored first.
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
