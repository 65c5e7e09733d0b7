package evtlog

import (
	"context"
	"fmt"
	"time"
)

// Delivery is a record that a consumer group passes to a [Handler], with information about the
// current attempt.
type Delivery struct {
	Record
	// Stream is the name of the stream that contains the record.
	Stream StreamName
	// Group is the name of the consumer group.
	Group string
	// Attempts is the number of times that the record has been delivered to the group, starting at
	// 1. Redis keeps the count, so it includes attempts during which a consumer crashed.
	Attempts int
}

// Handler processes one record for a consumer group.
//
// Returning nil acknowledges the record. If the handler returns an error or panics, the record
// stays pending and is redelivered after a backoff. After the consumer's MaxDeliveries attempts,
// the record is moved to the dead-letter stream. Return [RetryAfter] to choose the delay, or [Dead]
// to give up immediately.
//
// Records are delivered at least once, so a handler must be idempotent. Use d.ID, which is the same
// in every attempt, to detect duplicates.
//
// ctx is cancelled when a shutdown is about to time out, when another consumer has claimed the
// record ([ErrNotOwner]), or when the application cancels the delivery. [context.Cause] returns the
// reason.
//
// By default, a consumer makes one call at a time. With more Workers, calls run concurrently,
// except that an ordered group handles each key's records in sequence.
type Handler func(ctx context.Context, d Delivery) error

// Start selects the position at which a new consumer group begins reading. It does not move an
// existing group.
type Start uint8

// The values of Start.
const (
	// FromOldest delivers every record in the log, including archived records. It is the default.
	FromOldest Start = iota
	// FromNew delivers only the records that are appended after the group is created. If the stream
	// already contains records, the consumer reports notice.GroupStartedAtEnd.
	FromNew
)

// RetryError is an error with which a [Handler] requests redelivery after a specific delay. Use
// [RetryAfter] to create it.
type RetryError struct {
	// After is the delay, measured from the time at which the handler returns. It is never
	// negative.
	After time.Duration
	// Err is the reason for the retry. It may be nil.
	Err error
}

// RetryAfter returns an error that a [Handler] can return, directly or wrapped, to request
// redelivery after d instead of after the consumer's usual backoff. Use it when the handler knows
// how long to wait, for example after an HTTP 429 response. A negative d is treated as zero. err is
// the reason for the retry, and may be nil.
//
// RetryAfter is not suitable for scheduling work:
//
//   - The attempt counts towards MaxDeliveries, after which the record is dead-lettered.
//   - The consumer stops reading new records while MaxWaiting records are waiting for a retry.
//   - The delay is kept only in memory, so the record may be redelivered early if the consumer
//     restarts or another consumer claims the record.
//
// For timeouts and reminders, use [github.com/evtlog/evtlog/runtime.ConsumerConfig.Delay].
func RetryAfter(d time.Duration, err error) error {
	return &RetryError{After: max(d, 0), Err: err}
}

// Error implements error.
func (e *RetryError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("handler requested a retry in %s", e.After)
	}
	return e.Err.Error()
}

// Unwrap returns the reason.
func (e *RetryError) Unwrap() error { return e.Err }

// DeadError is an error with which a [Handler] moves a record to the dead-letter stream without
// further retries. Use [Dead] to create it.
type DeadError struct {
	// Reason is stored with the dead letter.
	Reason string
}

// Dead returns an error that a [Handler] can return to move the record to the dead-letter stream
// immediately, without further retries. Use it for a record that can never be processed, such as a
// malformed event.
//
// reason is stored with the dead letter. If the handler wraps the error, the text of the outer
// error is stored instead.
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
