// Package memory shares the memory of the in-process Redis between all streams of a runtime.
//
// Records occupy memory in main streams, which receive appends, and in catch-up streams, which hold
// copies of archived records for lagging consumer groups. Code that adds records to either kind
// first reserves their size in the [Budget]. Appends that do not fit wait in arrival order.
//
// The [Evictor] measures Redis and makes room by evicting archived records, which remain readable
// from the archive. If it cannot make room and archiving makes no progress for ten seconds, appends
// fail with [evtlog.ErrOutOfMemory] until there is room again.
//
// Idempotency keys cannot be evicted, so each stream has a share of their memory ([Budget.CheckKeyShare]).
package memory

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
)

const megabyte = 1e6

// limit is the memory limit of the in-process Redis in bytes. Its methods return the thresholds of the budget.
type limit int64

// records is the total size of the main streams at which appends wait. It is a small part of the
// limit, because an archiver holds two more copies of each record that it is writing.
func (l limit) records() int64 { return int64(l / 4) }

// cache is the total size of the main streams above which archived records are evicted.
func (l limit) cache() int64 { return int64(l / 8) }

// prefetch is the size of all catch-up streams up to which they are filled ahead of their groups.
func (l limit) prefetch() int64 { return int64(l / 16) }

// catchUp is the size of all catch-up streams above which unread records are evicted from them. It is
// above prefetch, so that evicted records are not loaded again immediately.
func (l limit) catchUp() int64 { return int64(l / 8) }

// idempotencyKeys is the size that the idempotency keys of all streams share.
func (l limit) idempotencyKeys() int64 { return int64(l / 2) }

// totalForAppends is the size of all data, including data that cannot be evicted, that an append must not exceed.
func (l limit) totalForAppends() int64 { return int64(l / 4 * 3) }

// totalForFills is higher than totalForAppends, so that consumers continue while appends wait.
func (l limit) totalForFills() int64 { return int64(l / 8 * 7) }

// largestAppend is the size above which an append might never fit.
func (l limit) largestAppend() int64 { return int64(l / 2) }

// measureEvery is the number of added bytes after which Redis is measured again.
func (l limit) measureEvery() int64 { return int64(l / 32) }

// usage is an amount of memory in bytes. total includes the main streams, the catch-up streams and
// all other data.
type usage struct{ total, main, catchUp int64 }

func mainUsage(bytes int) usage { return usage{total: int64(bytes), main: int64(bytes)} }

func catchUpUsage(bytes int) usage { return usage{total: int64(bytes), catchUp: int64(bytes)} }

func (u usage) plus(v usage) usage {
	return usage{u.total + v.total, u.main + v.main, u.catchUp + v.catchUp}
}

func (u usage) minus(v usage) usage {
	return usage{u.total - v.total, u.main - v.main, u.catchUp - v.catchUp}
}

const (
	// pollInterval is the time between measurements while appends wait.
	pollInterval = 10 * time.Millisecond
	// stalledPolls is the number of measurements without progress after which appends fail.
	// Together they take longer than the archiver's timeout for one request. Unlike a deadline, a
	// count does not expire while the process is suspended.
	stalledPolls = 1000
)

// Budget decides whether records may be added to Redis. It does no I/O, and is safe for concurrent use.
type Budget struct {
	limit limit
	// wake requests a measurement from the evictor.
	wake chan struct{}

	mu sync.Mutex
	// The estimated usage is the sum of the last measurement, the bytes added since that
	// measurement began, and the bytes reserved for writes in progress.
	measured, added, reserved usage
	// keys is the last measurement of the idempotency keys, plus those that were counted since.
	keys *keyUsage
	// waiters are in the order of their arrival.
	waiters []*waiter
	// pollsWithoutProgress counts the consecutive measurements that found neither room nor progress.
	pollsWithoutProgress int
	closed               bool
}

// waiter is an append that waits for room. result receives nil once its bytes are reserved.
type waiter struct {
	bytes  int
	result chan error
}

// New returns the budget of a server whose memory limit is maxMemory bytes. It needs a running [Evictor].
func New(maxMemory int64) *Budget {
	return &Budget{limit: limit(maxMemory), wake: make(chan struct{}, 1), keys: newKeyUsage(nil)}
}

// TryReserve reserves room for an append, unless the append would have to wait. After it has returned
// true, the caller must call [Budget.Release].
func (b *Budget) TryReserve(bytes int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.waiters) > 0 || !b.fits(bytes) {
		return false
	}
	b.reserved = b.reserved.plus(mainUsage(bytes))
	return true
}

// Reserve waits until it has reserved room for an append. After it has returned nil, the caller must call
// [Budget.Release]. The error is that of ctx, [evtlog.ErrOutOfMemory], [evtlog.ErrStopped] or an [*evtlog.TooLargeError].
func (b *Budget) Reserve(ctx context.Context, bytes int) error {
	if largest := b.limit.largestAppend(); int64(bytes) > largest {
		return &evtlog.TooLargeError{Size: bytes, Limit: int(largest), Batch: true}
	}
	w := b.enqueue(bytes)
	select {
	case err := <-w.result:
		return err
	case <-ctx.Done():
		b.withdraw(w, ctx.Err())
		return <-w.result
	}
}

func (b *Budget) enqueue(bytes int) *waiter {
	b.mu.Lock()
	defer b.mu.Unlock()
	w := &waiter{bytes: bytes, result: make(chan error, 1)}
	b.waiters = append(b.waiters, w)
	b.serveWaiters()
	if len(b.waiters) == 1 {
		b.requestMeasurement()
	}
	return w
}

// withdraw ends a wait with err, unless the waiter already has a result.
func (b *Budget) withdraw(w *waiter, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if i := slices.Index(b.waiters, w); i >= 0 {
		b.waiters = slices.Delete(b.waiters, i, i+1)
		w.result <- err
		b.serveWaiters()
	}
}

// Release ends the reservation of an append. Its bytes count as written until the next measurement.
func (b *Budget) Release(bytes int) { b.settle(mainUsage(bytes), mainUsage(bytes)) }

// Count accounts for a record that was appended without a reservation.
func (b *Budget) Count(bytes int) { b.settle(usage{}, mainUsage(bytes)) }

// ReserveFill reserves room in the catch-up streams without waiting. If it returns true, the caller
// must call [Budget.ReleaseFill]. needed means that a consumer cannot continue without the records,
// so the limit on prefetching does not apply.
func (b *Budget) ReserveFill(bytes int, needed bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	used := b.estimate()
	if used.total+int64(bytes) > b.limit.totalForFills() {
		return false
	}
	if !needed && used.catchUp >= b.limit.prefetch() {
		return false
	}
	b.reserved = b.reserved.plus(catchUpUsage(bytes))
	return true
}

// ReleaseFill ends a reservation made by [Budget.ReserveFill]. written is the number of bytes that
// were actually added to Redis.
func (b *Budget) ReleaseFill(reserved, written int) {
	b.settle(catchUpUsage(reserved), catchUpUsage(written))
}

func (b *Budget) settle(reserved, written usage) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.reserved = b.reserved.minus(reserved)
	b.added = b.added.plus(written)
	if b.added.total >= b.limit.measureEvery() {
		b.requestMeasurement()
	}
}

// NoteProgress tells the budget that records were archived, so that appends keep waiting for a slow archive.
func (b *Budget) NoteProgress() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pollsWithoutProgress = 0
}

// Close ends all current and future waits with [evtlog.ErrStopped].
func (b *Budget) Close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.serveWaiters()
}

func (b *Budget) requestMeasurement() {
	select {
	case b.wake <- struct{}{}:
	default:
	}
}

// beginMeasurement returns the bytes added so far, which the coming measurement will include. Pass
// the result to endMeasurement.
func (b *Budget) beginMeasurement() (included usage) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.added
}

// pressure is the state of the budget after a measurement.
type pressure struct {
	// full is true if the next append has to wait, or fails.
	full bool
	// cache is the number of bytes that may stay in the main streams.
	cache int64
	// dropsLastIDs tells the evictor to delete the caches of last IDs, because the next append would not
	// fit even if the main streams were empty. Deleting the caches takes one command for each stream, so
	// only the first of several consecutive measurements without progress sets this field.
	dropsLastIDs bool
	// err is the reason why appends fail, or nil.
	err error
}

// endMeasurement replaces the estimate by a measurement, and admits the appends that now fit.
func (b *Budget) endMeasurement(measured, included usage) pressure {
	b.mu.Lock()
	defer b.mu.Unlock()
	recordsRemoved := measured.main+measured.catchUp < b.measured.main+b.measured.catchUp
	b.measured = measured
	b.added = b.added.minus(included)
	if recordsRemoved || b.fits(b.nextAppend()) {
		b.pollsWithoutProgress = 0
	} else {
		b.pollsWithoutProgress++
	}
	b.serveWaiters()

	next := b.nextAppend()
	// The main streams may keep at most half of the room that all other data leaves.
	room := b.limit.totalForAppends() - (measured.total - measured.main) - int64(next)
	p := pressure{full: !b.fits(next), cache: min(b.limit.cache(), max(room/2, 0))}
	p.dropsLastIDs = room < 0 && b.pollsWithoutProgress == 1
	if b.isStalled() {
		p.err = b.outOfMemory()
	}
	return p
}

// The methods below require b.mu.

func (b *Budget) estimate() usage { return b.measured.plus(b.added).plus(b.reserved) }

// fits reports whether an append may proceed. One append may overshoot limit.records, so that a
// large batch does not need an empty Redis.
func (b *Budget) fits(bytes int) bool {
	used := b.estimate()
	return used.main < b.limit.records() && used.total+int64(bytes) <= b.limit.totalForAppends()
}

// nextAppend returns the size of the first waiting append. If no append is waiting, it returns the
// size of a large record, so that Redis is still reported as full between two failed appends.
func (b *Budget) nextAppend() int {
	if len(b.waiters) == 0 {
		return int(min(evtlog.MaxRecordBytes, b.limit.measureEvery()))
	}
	return b.waiters[0].bytes
}

func (b *Budget) isStalled() bool { return b.pollsWithoutProgress >= stalledPolls }

// serveWaiters admits or fails waiting appends in order, until it reaches an append that must keep
// waiting.
func (b *Budget) serveWaiters() {
	for len(b.waiters) > 0 {
		w := b.waiters[0]
		switch {
		case b.closed:
			w.result <- evtlog.ErrStopped
		case b.fits(w.bytes):
			b.reserved = b.reserved.plus(mainUsage(w.bytes))
			w.result <- nil
		case b.isStalled():
			w.result <- b.outOfMemory()
		default:
			return
		}
		b.waiters = b.waiters[1:]
	}
}

func (b *Budget) outOfMemory() error {
	used := b.measured
	if used.main > b.limit.cache() {
		return fmt.Errorf("%w: the in-process Redis holds %.1f MB of records that it cannot evict, because archiving makes no progress; check the archive and the free space on its disk",
			evtlog.ErrOutOfMemory, float64(used.main)/megabyte)
	}
	return fmt.Errorf("%w: the in-process Redis holds %.1f MB of records that consumers have not finished, and %.1f MB of idempotency keys and other data; check the consumers, shorten IdempotencyWindow, or give the process more memory",
		evtlog.ErrOutOfMemory, float64(used.catchUp)/megabyte, float64(used.total-used.main-used.catchUp)/megabyte)
}
