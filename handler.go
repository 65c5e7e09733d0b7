package evtlog

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog/internal/engine/keyrun"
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

// Batched makes a [Handler] from a function that handles many deliveries at once, such as in one
// transaction. One call of handle runs at a time, and the deliveries that gather meanwhile are the
// next batch, sorted by id. No timer delays a record.
//
// Set the consumer's Workers, for example to 500. Each delivery occupies a worker until its batch
// ends, so Workers is the largest batch, and a backlog gives batches of about half as many. With
// the default of 1 nothing is batched.
//
// In an ordered group a batch may have several records of one key, with none missing between them.
// For that, give the result of Batched to Consume itself. Behind a function that wraps it, a batch
// has at most one record of a key.
//
// The result counts for the whole batch. After a failure each record comes again in a batch of its
// own, so a bad record costs the others one attempt. In an ordered group they keep the order of
// their key. [Dead] takes effect only in a batch of one. ctx is cancelled if that of any delivery is.
func Batched(handle func(ctx context.Context, batch []Delivery) error) Handler {
	return (&batcher{handle: handle}).deliver
}

// batcher has no goroutine: the first call of each batch runs it, and the others wait.
type batcher struct {
	handle  func(context.Context, []Delivery) error
	running sync.Mutex // held during handle
	mu      sync.Mutex
	open    *batch // still takes deliveries
}

type batch struct {
	deliveries []Delivery
	contexts   []context.Context
	done       chan struct{}
	err        error
}

var errBatchPanicked = errors.New("evtlog: the handler of the batch panicked")

func (b *batcher) deliver(ctx context.Context, d Delivery) error {
	mine, first := b.join(ctx, d)
	if !first {
		<-mine.done
		return mine.err
	}
	defer close(mine.done)
	b.running.Lock()
	defer b.running.Unlock()
	runtime.Gosched() // workers that have a delivery already can join
	b.mu.Lock()
	if b.open == mine {
		b.open = nil
	}
	b.mu.Unlock()
	mine.err = b.run(ctx, mine)
	return mine.err
}

// join adds a delivery to the open batch, or a repeated one to a batch of its own.
func (b *batcher) join(ctx context.Context, d Delivery) (mine *batch, first bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	first = b.open == nil || d.Attempts > 1
	mine = b.open
	if first {
		mine = &batch{done: make(chan struct{}), err: errBatchPanicked}
	}
	if d.Attempts <= 1 {
		b.open = mine
	}
	mine.contexts = append(mine.contexts, ctx)
	mine.deliveries = append(mine.deliveries, d)
	mine.deliveries = append(mine.deliveries, keyrun.From[Delivery](ctx)...)
	return mine, first
}

func (b *batcher) run(ctx context.Context, closed *batch) error {
	ctx, cancel := context.WithCancelCause(keyrun.With[Delivery](ctx, nil)) // handle may call another batcher
	defer cancel(nil)
	for _, c := range closed.contexts {
		if c.Err() != nil {
			return context.Cause(c) // another member may have the record by now
		}
		defer context.AfterFunc(c, func() { cancel(context.Cause(c)) })()
	}
	slices.SortFunc(closed.deliveries, func(x, y Delivery) int { return x.ID.Compare(y.ID) })
	err := b.handle(ctx, closed.deliveries)
	if _, dead := errors.AsType[*DeadError](err); dead && len(closed.deliveries) > 1 {
		return errors.New(err.Error())
	}
	return err
}
