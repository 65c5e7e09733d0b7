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

// An attempt of an atomic append passes through the writer as one record, under the id and the
// fields of its last one. It is never sent twice, because two copies could get different replies.
// After a lost reply the writer voids the old connection, and then looks up the id: an attempt
// that is absent then stays absent, and takes new ids.

const (
	// maxVoided is how many connections may break during an attempt before it is rejected.
	maxVoided = 10
	// movingPause is the time between two attempts while a cluster moves the slot.
	movingPause = 50 * time.Millisecond
	// IfLast fails once trims have overtaken maxOvertaken reads of the last id, for overtakenTimeout.
	maxOvertaken     = 3
	overtakenTimeout = 3 * time.Second
	// maxRestores is how often one append has the idempotency keys restored before it is rejected.
	maxRestores = 5
)

// Log is the whole log of a stream, in Redis and the archive, for the guards that Redis cannot decide
// alone. Its methods run in the caller's goroutine, so that other appends do not wait for the archive.
type Log interface {
	// Last returns the ID and the Source of the key's newest record. Unless since is zero, known is an
	// earlier result, for the log up to since.
	Last(ctx context.Context, since evtid.ID, known evtlog.Record) (evtlog.Record, error)
	// Lost reports whether the record of an append is known to be missing from the log.
	Lost(ctx context.Context, first redislog.FirstAppend) (bool, error)
	// KeySource says where the idempotency keys come from after a loss of Redis.
	KeySource() redislog.KeySource
	// RestoreKeys gives Redis the idempotency keys that it has lost. connection is [redislog.Atomic.Connection].
	RestoreKeys(ctx context.Context, connection string) error
}

// AppendAtomic appends all records of a or none, as runtime.Stream documents it. a belongs to the
// publisher from now on.
func (p *Publisher) AppendAtomic(ctx context.Context, a *redislog.Atomic, log Log) (id evtid.ID, repeated bool, err error) {
	cost, err := p.checkAtomic(a.Records)
	if err == nil && a.IdempotencyKey != "" {
		cost += addOnce(a)
		a.Source = log.KeySource()
	}
	var overtaken overtakenReads
	for restores := 0; err == nil; {
		id, err = p.attempt(ctx, a, cost)
		if err != nil {
			return id, !id.IsZero() && isRepeat(a), err
		}
		switch a.Outcome {
		case redislog.Written:
			return id, false, nil
		case redislog.Duplicate:
			if err := p.confirmFirst(ctx, log, a.First); err != nil {
				return evtid.ID{}, false, err
			}
			return id, isRepeat(a), nil
		case redislog.Mismatch:
			err = rejected(p.name, fmt.Errorf("%w: the first append with the key %.100q is %s; repeat that one exactly, or use a new key", evtlog.ErrIdempotencyMismatch, a.IdempotencyKey, a.First.ID))
		case redislog.Unrestored:
			restores++
			err = p.restoreKeys(ctx, log, a, restores)
		case redislog.Conflict:
			err = &evtlog.ConflictError{Stream: p.name, Key: a.Key, Expected: *a.IfLast, Last: a.At}
		case redislog.OutOfSequence:
			err = &producer.StateError{State: a.Producer}
		case redislog.Verify:
			err = p.readLast(ctx, log, a, &overtaken)
		case redislog.Partial:
			err = &evtlog.UncertainError{Stream: p.name, ID: id, Err: errPartial}
		case redislog.Moving:
			_ = supervise.Wait(ctx, movingPause) // the next attempt checks ctx
		case redislog.Behind:
		}
	}
	return evtid.ID{}, false, err
}

// overtakenReads counts the reads of a last id that were in vain, because a trim meanwhile removed
// records that were appended after the read had begun.
type overtakenReads struct {
	count int
	first time.Time
}

// readLast sets a.Last after the outcome Verify.
func (p *Publisher) readLast(ctx context.Context, log Log, a *redislog.Atomic, overtaken *overtakenReads) (err error) {
	if !a.Since.IsZero() {
		if overtaken.count == 0 {
			overtaken.first = time.Now()
		}
		overtaken.count++
	}
	if overtaken.count >= maxOvertaken && time.Since(overtaken.first) > overtakenTimeout {
		return rejected(p.name, fmt.Errorf("%w: IfLast has read the last id %d times, and each read took longer than records stay in Redis; keep them there for longer, or check the archive", evtlog.ErrUnavailable, overtaken.count))
	}
	a.Last, err = log.Last(ctx, a.Since, a.Last)
	if err != nil {
		return rejected(p.name, fmt.Errorf("IfLast needs the last id, which could not be read: %w", err))
	}
	return nil
}

// checkAtomic applies the limits, and returns the bytes that the queue charges.
func (p *Publisher) checkAtomic(records []evtlog.Record) (cost int, err error) {
	if len(records) == 0 {
		return 0, rejected(p.name, fmt.Errorf("%w: an atomic append needs at least one record", evtlog.ErrBadField))
	}
	size := 0
	for i, r := range records {
		if err := p.checkFields(r.Fields); err != nil {
			return 0, fmt.Errorf("record %d of the atomic append: %w", i, err)
		}
		size += evtlog.Size(r.Fields)
		cost += charge(r.Fields)
	}
	if len(records) > wire.MaxAtomicRecords || size > evtlog.MaxRecordBytes || cost+wire.MaxIdempotencyTagBytes > p.queue.limits.bytes {
		return 0, rejected(p.name, fmt.Errorf("%w: %d records of %d bytes; an atomic append takes up to %d records of %d bytes together, so split it",
			evtlog.ErrTooLarge, len(records), size, wire.MaxAtomicRecords, evtlog.MaxRecordBytes))
	}
	return cost, nil
}

// attempt queues a, and waits for its outcome. After an error the writer may still use a.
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
	b.cost, b.open = cost, 1
	if err := p.queue.push(b); err != nil {
		return evtid.ID{}, err
	}
	if left := p.wait(ctx, b); left != nil {
		return evtid.ID{}, left[0].Err
	}
	defer p.reuse(b)
	switch r := &b.records[0]; {
	case r.err != nil && !errors.Is(r.err, evtlog.ErrNotReplicated):
		return evtid.ID{}, r.err
	case a.Outcome == redislog.Duplicate:
		return a.First.ID, r.err
	default:
		return r.id, r.err
	}
}

// mintAtomic gives each record its id, and returns the last one. The ids are minted in a row, so
// that package httpclient can derive the others.
func (w *writer) mintAtomic(a *redislog.Atomic) (evtid.ID, error) {
	if err := wire.MintAtomic(&w.minter, w.mintAt.ms, w.mintAt.number, a.Records); err != nil {
		return evtid.ID{}, err
	}
	return a.Records[len(a.Records)-1].ID, nil
}

// finishUnwritten finishes an attempt that its guard has stopped. That is no fault of the publisher.
func (w *writer) finishUnwritten(r *record, acked int) {
	var err error
	if r.atomic.Outcome == redislog.Duplicate {
		err = w.checkReplicas(r.atomic.First.ID, acked)
	}
	if !r.takeBack() { // the caller has left with this id, and may ask Resolve
		err = &evtlog.RejectedError{Stream: w.p.name, ID: r.id, Err: errGuarded}
	}
	w.results.freed += r.cost
	w.p.finish(r, err)
}

// fenceAttempts voids the connection of the unresolved attempts, if there are any.
func (w *writer) fenceAttempts() error {
	if !slices.ContainsFunc(w.unresolved, func(r *record) bool { return r.atomic != nil }) {
		return nil
	}
	return w.conn.Fence(w.attemptsOn)
}

// requeueVoided gives new ids to an attempt that never arrived.
func (w *writer) requeueVoided(r *record) {
	r.atomic.Fenced = append(r.atomic.Fenced, r.id)
	r.cuts++
	if r.cuts >= maxVoided || !r.takeBack() {
		w.reject(r, &evtlog.RejectedError{Stream: w.p.name, ID: r.id, Err: errVoided})
		return
	}
	w.requeued = append(w.requeued, r)
}

// addOnce stores the idempotency key in the last record, so that the archive gets it. A writer
// without the archive does that too: another process may archive the stream, now or later. It returns
// the size of the field.
func addOnce(a *redislog.Atomic) (size int) {
	all := append(slices.Clip(a.Records), a.Rest...) // no copy unless there is a rest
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

// isRepeat reports whether an earlier call has written the records of a. An attempt of this call can
// be the first append too: if its reply and Redis were lost while it was being archived.
func isRepeat(a *redislog.Atomic) bool {
	return a.Outcome == redislog.Duplicate && !slices.Contains(a.Fenced, a.First.ID)
}

// confirmFirst returns an error if the record of the first append with an idempotency key is lost.
// The record is not written again, because an erased one looks the same.
func (p *Publisher) confirmFirst(ctx context.Context, log Log, first redislog.FirstAppend) error {
	lost, err := log.Lost(ctx, first)
	if err != nil {
		return fmt.Errorf("publisher: append to %s: its idempotency key was used for %s, which could not be read; repeat it with the same key: %w", p.name, first.ID, err)
	}
	if lost {
		return rejected(p.name, fmt.Errorf("%w: its idempotency key was used for %s, which was lost or erased since; to write it again, use a new key", evtlog.ErrNotArchived, first.ID))
	}
	return nil
}

// restoreKeys prepares the next attempt after the outcome Unrestored. count includes this outcome.
func (p *Publisher) restoreKeys(ctx context.Context, log Log, a *redislog.Atomic, count int) error {
	if count > maxRestores {
		return rejected(p.name, fmt.Errorf("%w: Redis still lacks idempotency keys after %d restores; check that it is stable and that the archive is the right one, and repeat the append", evtlog.ErrUnavailable, maxRestores))
	}
	if err := log.RestoreKeys(ctx, a.Connection); err != nil {
		return rejected(p.name, fmt.Errorf("its idempotency key may have been lost with Redis, and the keys could not be restored; repeat it with the same key: %w", err))
	}
	a.Source = log.KeySource()
	return nil
}
