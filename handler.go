package evtlog

import (
	"context"
	"fmt"
	"time"
)

// Delivery is one attempt to have a record handled by a member of a group.
type Delivery struct {
	Record
	// Stream is the stream the record belongs to.
	Stream StreamName
	// Group is the consumer group.
	Group string
	// Attempts counts the deliveries of this record to the group, this one
	// included: 1 is the first. It is the server's count, so it also counts
	// attempts that ended in a crash.
	Attempts int
}

// Handler handles one delivery.
//
// nil acknowledges the record. An error or a panic leaves it pending: it is delivered again after a
// back-off, and after the consumer's MaxDeliveries it is moved to the dead stream. The error of
// [RetryAfter] sets the pause before the next attempt, and that of [Dead] moves the record at once.
// Deliveries are at-least-once, so make the handler idempotent. Delivery.ID is the key
// to deduplicate on.
//
// ctx is cancelled, with a cause, when a stop is about to run out of time, when the member has
// lost the record to another one, or when the program cancels this delivery.
// By default one call runs at a time. If the consumer has more workers, calls run at the
// same time, but in an ordered group those of one key one after the other.
type Handler func(ctx context.Context, d Delivery) error

// Start is the position at which a new group begins.
type Start uint8

// The values of Start.
const (
	// FromOldest delivers all records of the log, archived ones included.
	FromOldest Start = iota
	// FromNew delivers the records that are appended after the group was created. If that skips
	// records, the member reports notice.GroupStartedAtEnd.
	FromNew
)

// RetryError is the error of a handler that asks for another attempt after
// a pause. Make one with [RetryAfter].
type RetryError struct {
	// After is the pause, counted from the return of the handler. It is never
	// negative.
	After time.Duration
	// Err is the reason, nil if the handler gave none.
	Err error
}

// RetryAfter makes a handler's result: the record stays pending and is delivered again
// d from now, instead of after the consumer's back-off. Return it, wrapped or not, if the
// handler knows when another attempt makes sense, such as after a "too many requests".
// A d below zero means at once.
//
// RetryAfter is no timer. The attempt counts: after the consumer's MaxDeliveries the record is moved to
// the dead stream all the same. At MaxWaiting such records, the member reads no new ones. The pause is
// only kept in memory: after a restart or a takeover, the record may be delivered earlier. For a time-out
// or a reminder, use [github.com/evtlog/evtlog/runtime.ConsumerConfig.Delay].
func RetryAfter(d time.Duration, err error) error {
	return &RetryError{After: max(d, 0), Err: err}
}

// Error implements error.
func (e *RetryError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("evtlog: the handler asked for another attempt in %s", e.After)
	}
	return e.Err.Error()
}

// Unwrap returns the reason.
func (e *RetryError) Unwrap() error { return e.Err }

// DeadError is the error of a handler for which no further attempt can help. Make one
// with [Dead].
type DeadError struct {
	// Reason is stored with the dead letter.
	Reason string
}

// Dead makes a handler's result: the record is moved to the dead stream at once, with
// this reason, also before the consumer's MaxDeliveries is reached. Return it, wrapped or
// not, for a record that can never be handled, such as one that does not parse. If it is
// wrapped, the whole text of the returned error is stored as the reason.
func Dead(reason string) error { return &DeadError{Reason: reason} }

// Error implements error.
func (e *DeadError) Error() string { return e.Reason }

// BatchHandler processes several deliveries in one call, for example in one database transaction. The batch is
// never empty, and is sorted by ID. Pass a BatchHandler to the ConsumeBatches method of a group.
//
// Returning nil acknowledges the whole batch. After an error, each record is retried in a batch of its own, so
// a bad record costs the other records only one attempt. [Dead] takes effect only for a batch of one
// record. ctx is cancelled if any delivery in the batch is cancelled.
type BatchHandler func(ctx context.Context, batch []Delivery) error
