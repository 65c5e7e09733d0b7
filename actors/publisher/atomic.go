package publisher

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// An atomic append writes several records or none, through a Lua script that also checks
// preconditions and the idempotency key. One call may need several attempts. The writer treats an
// attempt as a single record, with the ID and the fields of the attempt's last record.
//
// An attempt is never resent, because two copies could receive different replies. After a lost
// reply, the writer fences the old connection, so that Redis refuses any attempt that still arrives
// on it, and then looks up the ID. The writer retries with new IDs only if it has proof that the
// attempt was not written (see verdict.go).

const (
	// maxFencedAttempts is the number of lost connections after which an atomic append is rejected.
	maxFencedAttempts = 10
	// slotMigrationDelay is the delay between attempts while Redis Cluster migrates the stream's
	// slot.
	slotMigrationDelay = 50 * time.Millisecond
	// An append with IfLast fails once trims have invalidated maxStaleReads reads of the last ID,
	// and staleReadTimeout has passed since the first of those reads.
	maxStaleReads    = 5
	staleReadTimeout = 3 * time.Second
	// After a stale read, trims are delayed for trimDelayFactor times the duration of that read, up to
	// maxTrimDelay.
	trimDelayFactor = 3
	maxTrimDelay    = 30 * time.Second
	// maxRecoveries is how often one append waits for a recovery before it is rejected.
	maxRecoveries = 5
)

// Log gives [Publisher.AppendAtomic] access to a stream's complete log, including the archive, for
// the checks that Redis cannot decide alone. Its methods run in the caller's goroutine, so that
// other appends do not wait for the archive.
type Log interface {
	// Last returns the ID and the Source of the newest record with the append's key. If since is
	// not zero, known is an earlier result that covers the log up to since.
	Last(ctx context.Context, since evtid.ID, known evtlog.Record) (evtlog.Record, error)
	// DelayTrims suspends the periodic trims of the stream for the duration d.
	DelayTrims(ctx context.Context, d time.Duration) error
	// Lost reports whether the record that an idempotency key named in the given epoch is known to be
	// missing from the log. It returns [evtlog.ErrRecovering] if that epoch has ended.
	Lost(ctx context.Context, id evtid.ID, epoch string) (bool, error)
	// AwaitRecovery returns once the stream is ready.
	AwaitRecovery(ctx context.Context) error
}

// AtomicResult is the result of [Publisher.AppendAtomic].
type AtomicResult struct {
	// ID identifies the last record.
	ID evtid.ID
	// Duplicate is true if an earlier call with the same idempotency key wrote the records.
	Duplicate bool
	// Epoch is the epoch in which Redis found a duplicate or a failed precondition.
	Epoch string
}

// atomicCall is the state of one call of [Publisher.AppendAtomic]. During an attempt, only the writer
// may use it.
type atomicCall struct {
	p       *Publisher
	log     Log
	request *redislog.AtomicRequest
	// cost is the number of bytes that the queue charges for an attempt.
	cost int

	reply        redislog.AtomicReply
	verification redislog.Verification
	recoveries   int
	// staleReads counts the reads of the key's last ID that had to be repeated, because records were
	// appended and trimmed while the read was running.
	staleReads     int
	firstStaleRead time.Time
	// readBegan is when the latest read of the key's last ID began.
	readBegan time.Time
}

// AppendAtomic appends all records of a or none. If an earlier call used the same idempotency key,
// AppendAtomic writes nothing and returns that call's ID. The publisher takes ownership of a. See
// runtime.Stream.AppendAtomic for the errors.
func (p *Publisher) AppendAtomic(ctx context.Context, a *redislog.AtomicRequest, log Log) (AtomicResult, error) {
	cost, err := p.checkAtomic(a.Records)
	if err != nil {
		return AtomicResult{}, err
	}
	if a.IdempotencyKey != "" {
		cost += addIdempotencyTag(a)
	}
	c := &atomicCall{p: p, log: log, request: a, cost: cost}
	for {
		result, err := c.attempt(ctx)
		if err != nil {
			return result, err
		}
		done, err := c.handleReply(ctx)
		if err != nil {
			return AtomicResult{Epoch: result.Epoch}, err
		}
		if done {
			return result, nil
		}
	}
}

// handleReply reports whether the append has succeeded, and otherwise prepares the next attempt.
func (c *atomicCall) handleReply(ctx context.Context) (done bool, err error) {
	a, stream := c.request, c.p.name
	switch c.reply.Outcome {
	case redislog.Written:
		return true, nil
	case redislog.Duplicate:
		return c.confirmDuplicate(ctx)
	case redislog.Mismatch:
		err = rejectedError(stream, fmt.Errorf("%w: %.100q belongs to record %s; retry with identical records, or use a new idempotency key", evtlog.ErrIdempotencyMismatch, a.IdempotencyKey, c.reply.ID))
	case redislog.Conflict:
		err = &evtlog.ConflictError{Stream: stream, Key: a.Key, Expected: *a.IfLast, Last: c.reply.ID}
	case redislog.NewTombstones:
		err = rejectedError(stream, redislog.ErrNewTombstones)
	case redislog.Partial:
		err = &evtlog.UncertainError{Stream: stream, ID: a.Records[len(a.Records)-1].ID, Err: errPartial}
	case redislog.Recovering:
		err = c.awaitRecovery(ctx)
	case redislog.Verify:
		err = c.verify(ctx)
	case redislog.Moving:
		_ = supervise.Wait(ctx, slotMigrationDelay) // the next attempt checks ctx
	case redislog.Behind:
	}
	return false, err
}

// confirmDuplicate checks that the record which first used the idempotency key still exists. A missing
// record may have been erased, so it is not written again. If Redis loses a record of an archived stream,
// recovery removes the idempotency key too, and the retry is not a duplicate.
func (c *atomicCall) confirmDuplicate(ctx context.Context) (done bool, err error) {
	stream, id := c.p.name, c.reply.ID
	lost, err := c.log.Lost(ctx, id, c.reply.Epoch)
	switch {
	case errors.Is(err, evtlog.ErrRecovering):
		return false, c.awaitRecovery(ctx)
	case err != nil:
		return false, fmt.Errorf("cannot confirm the append to %s (a retry with the same idempotency key is safe): reading the original record %s: %w", stream, id, err)
	case lost:
		return false, rejectedError(stream, fmt.Errorf("%w: the idempotency key belongs to record %s, which has been lost or erased; use a new idempotency key to append the record again", evtlog.ErrNotArchived, id))
	}
	return true, nil
}

func (c *atomicCall) awaitRecovery(ctx context.Context) error {
	c.recoveries++
	if c.recoveries > maxRecoveries {
		return rejectedError(c.p.name, fmt.Errorf("%w: it is still not ready after %d attempts; check that Redis is stable, and try again", evtlog.ErrRecovering, maxRecoveries))
	}
	err := c.log.AwaitRecovery(ctx)
	if err != nil && !errors.As(err, new(*redislog.ConnError)) { // the next attempt waits for a connection
		return rejectedError(c.p.name, err)
	}
	return nil
}

// verify reads the key's newest record from the whole log, because Redis could not check IfLast alone.
func (c *atomicCall) verify(ctx context.Context) error {
	since := c.reply.Verification.Since(c.verification)
	if !since.IsZero() {
		if err := c.handleStaleRead(ctx); err != nil {
			return rejectedError(c.p.name, err)
		}
	}
	c.readBegan = time.Now()
	last, err := c.log.Last(ctx, since, c.verification.Last)
	if err != nil {
		return rejectedError(c.p.name, fmt.Errorf("cannot read the last ID for IfLast: %w", err))
	}
	c.verification = c.reply.Verification
	c.verification.Last = last
	return nil
}

// handleStaleRead prepares to read the key's last ID again. A read is stale if newer records, of any key,
// were appended and trimmed while it ran. On a busy stream every read could be stale, so handleStaleRead
// delays the periodic trims for several times as long as the last read took.
func (c *atomicCall) handleStaleRead(ctx context.Context) error {
	if c.staleReads == 0 {
		c.firstStaleRead = time.Now()
	}
	c.staleReads++
	if c.staleReads >= maxStaleReads && time.Since(c.firstStaleRead) > staleReadTimeout {
		return fmt.Errorf("%w: IfLast read the last ID %d times, and each read took longer than records stay in Redis; raise the retention or the memory limit, or check the archive", evtlog.ErrUnavailable, c.staleReads)
	}
	return c.log.DelayTrims(ctx, min(trimDelayFactor*time.Since(c.readBegan), maxTrimDelay))
}

// checkAtomic validates the records, and returns the bytes that the queue charges for them.
func (p *Publisher) checkAtomic(records []evtlog.Record) (cost int, err error) {
	if len(records) == 0 {
		return 0, rejectedError(p.name, fmt.Errorf("%w: an atomic append requires at least one record", evtlog.ErrBadField))
	}
	for i, r := range records {
		if err := p.checkFields(r.Fields); err != nil {
			return 0, fmt.Errorf("record %d of the atomic append: %w", i, err)
		}
		cost += queueCost(r.Fields)
	}
	size := wire.AtomicSize(records)
	exceedsQueue := cost+wire.MaxIdempotencyTagBytes > p.queue.limits.bytes
	if len(records) > wire.MaxAtomicRecords || size > evtlog.MaxRecordBytes || exceedsQueue {
		return 0, rejectedError(p.name, fmt.Errorf("%w: the atomic append contains %d records of %d bytes in total, but the limits are %d records and %d bytes; split the append",
			evtlog.ErrTooLarge, len(records), size, wire.MaxAtomicRecords, evtlog.MaxRecordBytes))
	}
	return cost, nil
}

// attempt queues one attempt and waits for its outcome. After an error, the writer may still be
// using c.
func (c *atomicCall) attempt(ctx context.Context) (AtomicResult, error) {
	p, a, cost := c.p, c.request, c.cost
	if err := p.reserveMemory(ctx, cost); err != nil {
		return AtomicResult{}, err
	}
	defer p.cfg.Memory.Release(cost)
	if err := p.queue.admit(ctx, cost); err != nil {
		return AtomicResult{}, err
	}
	b := p.newBatch()
	b.records = append(b.records, record{batch: b, fields: a.Records[len(a.Records)-1].Fields, cost: cost, atomic: c})
	b.cost, b.unfinished = cost, 1
	if err := p.queue.push(b); err != nil {
		return AtomicResult{}, err
	}
	if receipts := p.wait(ctx, b); receipts != nil {
		return AtomicResult{}, receipts[0].Err
	}
	defer p.recycle(b)
	switch r := &b.records[0]; {
	case r.err != nil:
		return AtomicResult{}, r.err
	case c.reply.Outcome == redislog.Duplicate:
		return AtomicResult{ID: c.reply.ID, Duplicate: true, Epoch: c.reply.Epoch}, nil
	default:
		return AtomicResult{ID: r.id, Epoch: c.reply.Epoch}, nil
	}
}

// finishUnwritten finishes an attempt whose outcome is not Written, for example because a
// precondition failed. Such an outcome does not affect the publisher's health.
func (w *writer) finishUnwritten(r *record) {
	var err error
	if !r.clearID() { // the caller was given this ID as uncertain, and may call Resolve
		err = &evtlog.RejectedError{Stream: w.p.name, ID: r.id, Err: errPreconditionFailed}
	}
	w.results.freedBytes += r.cost
	w.p.finish(r, err)
}

// requeueFenced retries, with new IDs, an attempt that did not reach Redis before its connection
// was fenced.
func (w *writer) requeueFenced(r *record) {
	r.disconnects++
	if r.disconnects >= maxFencedAttempts || !r.clearID() {
		w.reject(r, &evtlog.RejectedError{Stream: w.p.name, ID: r.id, Err: errFenced})
		return
	}
	w.requeued = append(w.requeued, r)
}

// addIdempotencyTag adds a field that identifies the idempotency key to the last record, so that
// the key can be restored from the archive. The tag is added even if this process has no archive,
// because another process may archive the stream. The result is the size of the field in bytes.
func addIdempotencyTag(a *redislog.AtomicRequest) (size int) {
	all := append(slices.Clip(a.Records), a.Rest...) // copies only if Rest is not empty
	a.Tag = wire.NewIdempotencyTag(a.Key, a.IdempotencyKey, all)
	field := a.Tag.Field()
	last := &a.Records[len(a.Records)-1]
	last.Fields = append(last.Fields, field)
	return len(field.Name) + len(field.Value)
}
