package evtlog

import (
	"fmt"
	"time"
)

// RetryError is a handler's result that the entry is to be delivered again after
// the given pause. Make one with [RetryAfter].
type RetryError struct {
	// After is the pause, counted from the return of the handler. It is never
	// negative.
	After time.Duration
	// Err is the reason, nil if the handler gave none.
	Err error
}

// RetryAfter makes a handler's result: the entry stays pending and is delivered again
// d from now, instead of after the consumer's back-off. Return it, wrapped or not, if the
// handler knows when another attempt makes sense, such as after a "too many requests".
// A d below zero means at once.
//
// RetryAfter is no timer. The attempt counts: after the consumer's MaxDeliveries the entry is moved to
// the dead stream all the same. At MaxWaiting such entries, the member reads no new ones. The pause is
// only kept in memory: after a restart or a takeover, the entry may be delivered earlier. For a time-out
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

// DeadError is a handler's result that no further attempt can help. Make one
// with [Dead].
type DeadError struct {
	// Reason is stored with the dead letter.
	Reason string
}

// Dead makes a handler's result: the entry is moved to the dead stream at once, with
// this reason, also before the consumer's MaxDeliveries is reached. Return it, wrapped or
// not, for an entry that can never be handled, such as one that does not parse. If it is
// wrapped, the whole text of the returned error is stored as the reason.
func Dead(reason string) error { return &DeadError{Reason: reason} }

// Error implements error.
func (e *DeadError) Error() string { return e.Reason }
