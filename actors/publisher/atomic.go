package publisher

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/producer"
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
// on it, and then looks up the ID. If the ID is absent, the writer retries with new IDs.

const (
	// maxFencedAttempts is the number of lost connections after which an atomic append is rejected.
	maxFencedAttempts = 10
	// slotMigrationDelay is the delay between attempts while Redis Cluster migrates the stream's
	// slot.
	slotMigrationDelay = 50 * time.Millisecond
	// An append with IfLast fails once trims have invalidated maxStaleReads reads of the last ID,
	// and staleReadTimeout has passed since the first of those reads.
	maxStaleReads    = 3
	staleReadTimeout = 3 * time.Second
	// maxRestores is how often one append may restore the idempotency keys before it is rejected.
	maxRestores = 5
)

// Log gives [Publisher.AppendAtomic] access to a stream's complete log, including the archive, for
// the checks that Redis cannot decide alone. Its methods run in the caller's goroutine, so that
// other appends do not wait for the archive.
type Log interface {
	// Last returns the ID and the Source of the newest record with the append's key. If since is
	// not zero, known is an earlier result that covers the log up to since.
	Last(ctx context.Context, since evtid.ID, known evtlog.Record) (evtlog.Record, error)
	// Lost reports whether the record that first used an idempotency key is known to be missing
	// from the log.
	Lost(ctx context.Context, first redislog.FirstAppend) (bool, error)
	// KeySource returns the source from which idempotency keys are restored after Redis loses data.
	KeySource() redislog.KeySource
	// RestoreKeys writes lost idempotency keys back to Redis. connection is
	// [redislog.Atomic.Connection].
	RestoreKeys(ctx context.Context, connection string) error
}

// AppendAtomic appends all records of a or none, and returns the ID of the last record. If an
// earlier call used the same idempotency key, AppendAtomic writes nothing and returns that call's
// ID with duplicate set to true. The publisher takes ownership of a. See
// runtime.Stream.AppendAtomic for the errors.
func (p *Publisher) AppendAtomic(ctx context.Context, a *redislog.Atomic, log Log) (id evtid.ID, duplicate bool, err error) {
	cost, err := p.checkAtomic(a.Records)
	if err != nil {
		return evtid.ID{}, false, err
	}
	if a.IdempotencyKey != "" {
		cost += addIdempotencyTag(a)
		a.Source = log.KeySource()
	}
	var stale staleReads
	for restores := 0; err == nil; {
		id, err = p.attempt(ctx, a, cost)
		if err != nil {
			return id, !id.IsZero() && isDuplicate(a), err
		}
		switch a.Outcome {
		case redislog.Written:
			return id, false, nil
		case redislog.Duplicate:
			if err := p.checkOriginalExists(ctx, log, a.First); err != nil {
				return evtid.ID{}, false, err
			}
			return id, isDuplicate(a), nil
		case redislog.Mismatch:
			err = rejectedError(p.name, fmt.Errorf("%w: %.100q belongs to record %s; retry with identical records, or use a new idempotency key", evtlog.ErrIdempotencyMismatch, a.IdempotencyKey, a.First.ID))
		case redislog.Unrestored:
			restores++
			err = p.restoreKeys(ctx, log, a, restores)
		case redislog.Conflict:
			err = &evtlog.ConflictError{Stream: p.name, Key: a.Key, Expected: *a.IfLast, Last: a.At}
		case redislog.OutOfSequence:
			err = &producer.StateError{State: a.Producer}
		case redislog.Verify:
			err = p.readLast(ctx, log, a, &stale)
		case redislog.Partial:
			err = &evtlog.UncertainError{Stream: p.name, ID: id, Err: errPartial}
		case redislog.Moving:
			_ = supervise.Wait(ctx, slotMigrationDelay) // the next attempt checks ctx
		case redislog.Behind:
		}
	}
	return evtid.ID{}, false, err
}

// staleReads counts the reads of a key's last ID that had to be repeated, because records were
// appended and trimmed while the read was running.
type staleReads struct {
	count int
	first time.Time
}

// readLast reads the key's newest record into a.Last. It handles the outcome Verify, which means
// that Redis could not check IfLast alone.
func (p *Publisher) readLast(ctx context.Context, log Log, a *redislog.Atomic, stale *staleReads) (err error) {
	if !a.Since.IsZero() {
		if stale.count == 0 {
			stale.first = time.Now()
		}
		stale.count++
	}
	if stale.count >= maxStaleReads && time.Since(stale.first) > staleReadTimeout {
		return rejectedError(p.name, fmt.Errorf("%w: IfLast read the last ID %d times, and each read took longer than records stay in Redis; raise the retention, or check the archive", evtlog.ErrUnavailable, stale.count))
	}
	a.Last, err = log.Last(ctx, a.Since, a.Last)
	if err != nil {
		return rejectedError(p.name, fmt.Errorf("cannot read the last ID for IfLast: %w", err))
	}
	return nil
}

// checkAtomic validates the records, and returns the bytes that the queue charges for them.
func (p *Publisher) checkAtomic(records []evtlog.Record) (cost int, err error) {
	if len(records) == 0 {
		return 0, rejectedError(p.name, fmt.Errorf("%w: an atomic append requires at least one record", evtlog.ErrBadField))
	}
	size := 0
	for i, r := range records {
		if err := p.checkFields(r.Fields); err != nil {
			return 0, fmt.Errorf("record %d of the atomic append: %w", i, err)
		}
		size += evtlog.Size(r.Fields)
		cost += queueCost(r.Fields)
	}
	exceedsQueue := cost+wire.MaxIdempotencyTagBytes > p.queue.limits.bytes
	if len(records) > wire.MaxAtomicRecords || size > evtlog.MaxRecordBytes || exceedsQueue {
		return 0, rejectedError(p.name, fmt.Errorf("%w: the atomic append contains %d records of %d bytes in total, but the limits are %d records and %d bytes; split the append",
			evtlog.ErrTooLarge, len(records), size, wire.MaxAtomicRecords, evtlog.MaxRecordBytes))
	}
	return cost, nil
}

// attempt queues one attempt and waits for its outcome. After an error, the writer may still be
// using a.
func (p *Publisher) attempt(ctx context.Context, a *redislog.Atomic, cost int) (evtid.ID, error) {
	if err := p.reserveMemory(ctx, cost); err != nil {
		return evtid.ID{}, err
	}
	defer p.cfg.Memory.Release(cost)
	if err := p.queue.admit(ctx, cost); err != nil {
		return evtid.ID{}, err
	}
	b := p.newBatch()
	b.records = append(b.records, record{batch: b, fields: a.Records[len(a.Records)-1].Fields, cost: cost, atomic: a})
	b.cost, b.unfinished = cost, 1
	if err := p.queue.push(b); err != nil {
		return evtid.ID{}, err
	}
	if receipts := p.wait(ctx, b); receipts != nil {
		return evtid.ID{}, receipts[0].Err
	}
	defer p.recycle(b)
	switch r := &b.records[0]; {
	case r.err != nil && !errors.Is(r.err, evtlog.ErrNotReplicated):
		return evtid.ID{}, r.err
	case a.Outcome == redislog.Duplicate:
		return a.First.ID, r.err
	default:
		return r.id, r.err
	}
}

// assignAtomicIDs assigns an ID to each record and returns the last ID. The IDs are consecutive, so
// that package httpclient can derive all of them from the last.
func (w *writer) assignAtomicIDs(a *redislog.Atomic) (evtid.ID, error) {
	if err := wire.MintAtomic(&w.minter, w.idBase.ms, w.idBase.number, a.Records); err != nil {
		return evtid.ID{}, err
	}
	return a.Records[len(a.Records)-1].ID, nil
}

// finishUnwritten finishes an attempt whose outcome is not Written, for example because a
// precondition failed. Such an outcome does not affect the publisher's health.
func (w *writer) finishUnwritten(r *record, acked int) {
	var err error
	if r.atomic.Outcome == redislog.Duplicate {
		err = w.checkReplicas(r.atomic.First.ID, acked)
	}
	if !r.clearID() { // the caller was given this ID as uncertain, and may call Resolve
		err = &evtlog.RejectedError{Stream: w.p.name, ID: r.id, Err: errPreconditionFailed}
	}
	w.results.freedBytes += r.cost
	w.p.finish(r, err)
}

// fenceAttempts fences the previous connection if any atomic append on it is unresolved.
func (w *writer) fenceAttempts() error {
	if !slices.ContainsFunc(w.unresolved, func(r *record) bool { return r.atomic != nil }) {
		return nil
	}
	return w.conn.Fence(w.atomicConnToken)
}

// requeueFenced retries, with new IDs, an attempt that did not reach Redis before its connection
// was fenced.
func (w *writer) requeueFenced(r *record) {
	r.atomic.Fenced = append(r.atomic.Fenced, r.id)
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
func addIdempotencyTag(a *redislog.Atomic) (size int) {
	all := append(slices.Clip(a.Records), a.Rest...) // copies only if Rest is not empty
	a.Tag = wire.NewIdempotencyTag(a.Key, a.IdempotencyKey, all)
	if a.Part != nil {
		a.Tag.Producer = wire.ProducerHash(a.Key, a.Part.Producer)
		a.Tag.Next = a.Part.Next().String()
	}
	field := a.Tag.Field()
	last := &a.Records[len(a.Records)-1]
	last.Fields = append(last.Fields, field)
	return len(field.Name) + len(field.Value)
}

// isDuplicate reports whether an earlier call wrote the records of a. The outcome Duplicate alone
// does not prove that, because an attempt of this call may have reached the archive while its reply
// and Redis's copy were both lost.
func isDuplicate(a *redislog.Atomic) bool {
	return a.Outcome == redislog.Duplicate && !slices.Contains(a.Fenced, a.First.ID)
}

// checkOriginalExists returns an error if the record that first used an idempotency key is missing.
// The record is not written again, because a lost record cannot be distinguished from an erased
// record.
func (p *Publisher) checkOriginalExists(ctx context.Context, log Log, first redislog.FirstAppend) error {
	lost, err := log.Lost(ctx, first)
	if err != nil {
		return fmt.Errorf("cannot confirm the append to %s (a retry with the same idempotency key is safe): reading the original record %s: %w", p.name, first.ID, err)
	}
	if lost {
		return rejectedError(p.name, fmt.Errorf("%w: the idempotency key belongs to record %s, which has been lost or erased; use a new idempotency key to append the record again", evtlog.ErrNotArchived, first.ID))
	}
	return nil
}

// restoreKeys restores the idempotency keys after the outcome Unrestored. count is the number of
// such outcomes in this call, including the current one.
func (p *Publisher) restoreKeys(ctx context.Context, log Log, a *redislog.Atomic, count int) error {
	if count > maxRestores {
		return rejectedError(p.name, fmt.Errorf("%w: idempotency keys are still missing after %d restores; check that Redis is stable and that the archive is the correct one, and try again", evtlog.ErrUnavailable, maxRestores))
	}
	if err := log.RestoreKeys(ctx, a.Connection); err != nil {
		return rejectedError(p.name, fmt.Errorf("cannot restore the idempotency keys that Redis may have lost (a retry with the same key is safe): %w", err))
	}
	a.Source = log.KeySource()
	return nil
}
