package entity

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/engine/handlercall"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// An effect consists of the records that one call of DoFor appends. Its cause is the delivered record,
// and its source is that record's stream together with the effect's name.
//
// The last record of an effect names its cause, so a key's own records are its deduplication table.
// The append's precondition makes the lookup and the write atomic across processes. causes.go
// contains the cache that answers most lookups without reading the log.

const (
	maxEffectNameBytes = 64
	// maxSources limits the sources of one key, because each source has its own cache.
	maxSources = 64
	// fullDiskDelay is the time between two attempts to write an effect while the disk is full.
	fullDiskDelay = time.Second
)

var (
	errNoDelivery     = errors.New("the delivery has no ID or no stream; pass the handler's delivery, or use evtlogtest.Delivery in a test")
	errEffectName     = fmt.Errorf(`the effect name must be 1 to %d bytes of UTF-8; pass a constant such as "credit"`, maxEffectNameBytes)
	errTooManySources = fmt.Errorf("%w: the key already has effects from %d pairs of source stream and effect name; use constants as effect names", evtlog.ErrTooLarge, maxSources)
)

// DoFor is like [Entities.Do], but applies the effect of a delivered record exactly once. Call it
// from the handler of a consumer group, and return its error so that the record is redelivered.
//
// An effect is identified by key, d.Stream, d.ID and the effect parameter. If an earlier call in any
// process or group has written that effect, DoFor writes nothing and sets Result.Duplicate. This
// holds after any redelivery, seek or dead-letter retry, and for any order of deliveries.
//
// effect is a constant of up to 64 bytes, such as "credit". Use two names if one record can affect
// the same key twice. Never rename an effect or its source stream, because old records would then
// count as new.
//
// Pass the handler's context, or one derived from it. DoFor then rejects a second call for the same
// effect within one call of the handler, unless the first has failed. DoFor also rejects a delivery
// from a dead-letter stream, because the original record may already have had its effect.
//
// If decide returns an error or no events, nothing is remembered, and a redelivery runs decide again.
// To make a refusal final, return it as an event.
//
// An effect remains a duplicate after its key has been erased or removed. Only a record that is newer
// than the erasure can start the key again.
//
// The stream of d must be open in the same runtime. For streams with an archive, whatever their
// durability setting, DoFor waits until d is archived before it calls decide, and until the effect
// is archived before it returns. Without an archive, the guarantee lasts only while Redis keeps its
// data. DoFor also waits while the disk is full, so that the delivery does not use up its attempts.
//
// DoFor is safe to retry after any error. In addition to the errors of Do, it returns:
//
//   - [evtlog.ErrErased]: the key was erased or removed after d was appended, and d has not had its
//     effect. Returning this error from the handler dead-letters d immediately.
//   - [evtlog.ErrGap]: d is so old that an earlier effect may have been trimmed or lost. A retry
//     cannot succeed, so return [evtlog.Dead] from the handler instead of this error.
//   - [evtlog.ErrNotArchived]: d is no longer in its stream, for example because Redis lost it.
//   - [evtlog.ErrTooLarge]: the key already has 64 other pairs of source stream and effect name.
//   - [*evtlog.ConfigError]: the stream of d is not open, or either stream uses ExternalArchive.
func (es *Entities[S, E]) DoFor(ctx context.Context, key string, d evtlog.Delivery, effect string, decide func(S) ([]E, error)) (Result[S, E], error) {
	if decide == nil {
		return Result[S, E]{}, es.failure(key, errNoDecide)
	}
	if err := checkEffect(d, effect); err != nil {
		return Result[S, E]{}, es.failure(key, err)
	}
	release, claimed := handlercall.Claim(ctx, handlercall.Effect{Source: d.Stream, Cause: d.ID, Target: es.log.Name(), Key: key, Name: effect})
	if !claimed {
		return Result[S, E]{}, es.failure(key, fmt.Errorf("the handler has already called DoFor with the effect %q for record %s; combine the commands for one key, or give each its own effect name", effect, d.ID))
	}
	result, err := es.applyEffect(ctx, key, d, effect, decide)
	for errors.Is(err, evtlog.ErrNoSpace) && ctx.Err() == nil {
		_ = supervise.Wait(ctx, fullDiskDelay) // the next attempt checks ctx
		result, err = es.applyEffect(ctx, key, d, effect, decide)
	}
	if err != nil {
		release()
	}
	return result, err
}

func (es *Entities[S, E]) applyEffect(ctx context.Context, key string, d evtlog.Delivery, effect string, decide func(S) ([]E, error)) (Result[S, E], error) {
	// Without this wait, the effect could survive a loss of Redis that its cause does not survive.
	if err := es.log.WaitForCause(ctx, d); err != nil {
		return Result[S, E]{}, es.failure(key, err)
	}
	r := es.call(ctx, key, &call[S, E]{decide: decide, cause: newCause(d, effect)})
	if r.err != nil {
		return Result[S, E]{}, r.err
	}
	// Without this wait, the group's position could survive a loss that the effect does not survive.
	if err := es.waitArchived(ctx, r); err != nil {
		return Result[S, E]{}, &evtlog.UncertainError{Stream: es.log.Name(), ID: r.ID, Err: err}
	}
	return r.Result, nil
}

func checkEffect(d evtlog.Delivery, effect string) error {
	if d.ID.IsZero() || d.Stream == "" {
		return errNoDelivery
	}
	if d.Stream.IsDead() {
		return fmt.Errorf("record %s of %s is a dead letter, whose original may already have had its effect; retry the dead letter, which redelivers the original", d.ID, d.Stream)
	}
	if effect == "" || len(effect) > maxEffectNameBytes || !utf8.ValidString(effect) {
		return errEffectName
	}
	return nil
}

// waitArchived waits until all the records behind a result are archived, if the stream has an archive.
func (es *Entities[S, E]) waitArchived(ctx context.Context, r result[S, E]) error {
	if err := es.log.WaitForResult(ctx, r.ID); err != nil {
		return err
	}
	return es.log.WaitForResult(ctx, r.beforeUnnumbered)
}

// markDuplicates determines for each DoFor call whether the key's records contain its effect.
func (h *history[S, E]) markDuplicates(ctx context.Context, calls []*call[S, E]) error {
	var effects []*call[S, E]
	for _, c := range calls {
		if c.isEffect() {
			effects = append(effects, c)
		}
	}
	// A scan of the log caches mostly the causes that follow the requested ID. Sort by ID, so that one
	// scan also answers the next lookups.
	slices.SortFunc(effects, func(a, b *call[S, E]) int { return a.cause.id.Compare(b.cause.id) })
	for _, c := range effects {
		found, err := h.lookUp(ctx, c.cause)
		if err != nil {
			return err
		}
		c.duplicate = found
	}
	return nil
}

// lookUp calls hasEffect once per turn for each cause.
func (h *history[S, E]) lookUp(ctx context.Context, c cause) (bool, error) {
	if found, known := h.lookups[c]; known {
		return found, nil
	}
	found, err := h.hasEffect(ctx, c)
	if err != nil {
		return false, err
	}
	if h.lookups == nil {
		h.lookups = map[cause]bool{}
	}
	h.lookups[c] = found
	return found, nil
}

func (h *history[S, E]) hasEffect(ctx context.Context, c cause) (bool, error) {
	cache := h.causes[c.source]
	if cache == nil {
		return false, nil
	}
	if cache.Recent.covers(c.id) {
		return cache.Recent.contains(c.id), nil
	}
	if !cache.scanned.covers(c.id) {
		scanned, err := h.scanCauses(ctx, c)
		if err != nil {
			return false, err
		}
		cache.scanned = scanned
	}
	return cache.scanned.contains(c.id), nil
}

// scanCauses returns the causes that surround the given one. Its cost depends on the age of that cause,
// and not on the age of the key. Only an unbroken read proves that a cause is new, so a missing record
// discards the state with errStale.
func (h *history[S, E]) scanCauses(ctx context.Context, around cause) (idRange, error) {
	causesAfter, recordsAfter := h.causes[around.source].scanBounds(around.id, h.last)
	after, count, err := h.countedPosition(ctx, recordsAfter)
	if err != nil {
		return idRange{}, err
	}
	scanned := idRange{After: causesAfter, To: evtid.Max}
	visit := func(record evtlog.Record) error {
		count++
		if c, ok := causeOf(record); ok && c.source == around.source {
			scanned.add(c.id, around.id, scannedCauses)
		}
		return nil
	}
	err = h.read(ctx, evtlog.Window{After: after, To: h.last}, visit)
	for gap := tier.AsGap(err); gap != nil && gap.To.Less(h.last); gap = tier.AsGap(err) {
		err = h.read(ctx, evtlog.Window{After: gap.To, To: h.last}, visit)
	}
	if err != nil && tier.AsGap(err) == nil {
		return idRange{}, err
	}
	if count != h.count {
		h.discardState()
		return idRange{}, errStale
	}
	return scanned, nil
}

// countedPosition returns a position at or before id, and the number of the key's records up to that position.
func (h *history[S, E]) countedPosition(ctx context.Context, id evtlog.ID) (position evtlog.ID, count int64, err error) {
	start := h.first.Prev()
	if id.Less(h.first) {
		return start, 0, nil
	}
	for record, err := range h.log.Read(ctx, h.key, evtlog.Window{After: start, To: id, Reverse: true, Limit: 1}) {
		if err != nil && tier.AsGap(err) == nil {
			return evtlog.ID{}, 0, err
		}
		text, _ := record.Get(entitylog.SeqField)
		if seq, err := strconv.ParseInt(text, 10, 64); err == nil {
			return record.ID, seq, nil
		}
	}
	return start, 0, nil
}

// checkNewEffect returns an error if an effect that the key's records do not contain must not be written.
func (d *draft[S, E]) checkNewEffect(c cause) error {
	// An effect is never older than its cause, so a cause that is newer than all removed records cannot
	// have lost its effect. Compare times, because the IDs of two streams have no order within a millisecond.
	removed := d.removedThrough
	if !removed.IsZero() && c.id.UnixMilli() <= removed.UnixMilli() {
		return fmt.Errorf("%w: record %s may already have had its effect, because the entities' records up to %s may have been removed; dead-letter the record with evtlog.Dead, and check whether the key still needs the effect", evtlog.ErrGap, c.id, removed)
	}
	if d.isNewSource(c.source) && len(d.base.causes)+len(d.newSources) >= maxSources {
		return errTooManySources
	}
	return nil
}

func (d *draft[S, E]) isNewSource(source string) bool {
	return d.base.causes[source] == nil && !slices.Contains(d.newSources, source)
}

// addCause notes that the draft contains the effect of c.
func (d *draft[S, E]) addCause(c cause) {
	d.causes = append(d.causes, c)
	if d.isNewSource(c.source) {
		d.newSources = append(d.newSources, c.source)
	}
}
