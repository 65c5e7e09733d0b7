package entity

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/internal/storage/tombstone"
)

// View is a read model, such as a leaderboard: a value of type V that is built in memory from the events
// of all keys of a stream. Create a View with [NewView]. It is safe for concurrent use, and does no work
// in the background, so it does not need to be closed.
//
// The first Read replays the whole stream, and so does the first Read after records were erased, trimmed
// or lost. For a stream that is too large for that, use a consumer group that writes to a database.
type View[V any] struct {
	log    entitylog.Log
	broken *brokenSet
	apply  func(*V, evtlog.Record) error

	// lock is a cancellable mutex that guards the following fields.
	lock chan struct{}
	// current is nil if the next Read must start from the beginning.
	current *projection[V]
	// reported is the end of the newest loss that was logged.
	reported evtlog.ID
}

// projection is the value of a view after the records from first to last.
type projection[V any] struct {
	value       V
	first, last evtlog.ID
	// checked describes the log when those records were last known to exist.
	checked logStatus
	// halfErased selects the records to skip, because a part of their key's records may be missing.
	halfErased tombstone.Set
}

// logStatus contains the facts that reveal whether a projection is outdated.
type logStatus struct {
	end      evtlog.ID
	epoch    string
	removals entitylog.Removals
}

// NewView returns a view of the events of es. Starting from the zero V, the view calls apply for each
// event in the order of the log, and skips records without a key. Like [Config.Apply], apply must be
// deterministic and have no side effects. If a repair or a restore has left a gap, the view logs an error
// and skips the gap, so apply may see a key's later events without its earlier ones.
func NewView[V, S, E any](es *Entities[S, E], apply func(view *V, key string, event E)) *View[V] {
	applyRecord := func(value *V, r evtlog.Record) error {
		if r.Key() == "" {
			return nil
		}
		key := strings.Clone(r.Key()) // a stored key would keep the whole record in memory
		if err := es.cfg.visitEvents(r, func(event E) { apply(value, key, event) }); err != nil {
			return brokenBy(r, err)
		}
		return nil
	}
	return &View[V]{log: es.log, broken: es.broken, apply: applyRecord, lock: make(chan struct{}, 1)}
}

// Read brings the view up to date, and calls read with its value. The value includes the events of every
// command that succeeded before the call, in any process. After an erasure by another
// process, the value may include the removed events for up to three more seconds.
//
// read runs with the view locked, and receives the view's own value instead of a copy. It must not modify
// the value, keep its maps, slices or pointers, or call Read.
//
// If the log cannot be read, a record cannot be decoded (see [Config.OnUndecodable]), or ctx ends, Read
// returns an error without calling read. The next Read continues from the same record.
// A panic in apply or read reaches the caller.
func (v *View[V]) Read(ctx context.Context, read func(V)) error {
	select {
	case v.lock <- struct{}{}:
		defer func() { <-v.lock }()
	case <-ctx.Done():
		return v.failure(context.Cause(ctx))
	}
	p := v.current
	if p == nil {
		p = new(projection[V])
	}
	v.current = nil // a panic in apply must not leave a half-applied event behind
	err := v.update(ctx, p)
	v.current = p
	v.broken.note(allViews, err)
	if err != nil {
		return v.failure(err)
	}
	read(p.value)
	return nil
}

func (v *View[V]) failure(cause error) error {
	return fmt.Errorf("cannot read a view of %s: %w", v.log.Name(), cause)
}

// update applies the new records to p, or rebuilds p if it contains records that have left the log.
func (v *View[V]) update(ctx context.Context, p *projection[V]) error {
	now, err := readStatus(ctx, v.log)
	if err != nil {
		return err
	}
	intact, err := v.isIntact(ctx, p, now)
	if err != nil {
		return err
	}
	if !intact {
		*p = projection[V]{}
	}
	p.checked = now
	err = v.replay(ctx, p, now.end)
	if errors.Is(err, errLastRecordMissing) {
		*p = projection[V]{checked: now}
		return v.replay(ctx, p, now.end)
	}
	return err
}

func readStatus(ctx context.Context, log entitylog.Log) (logStatus, error) {
	removals, err := log.Removals(ctx)
	if err != nil {
		return logStatus{}, err
	}
	end, epoch, err := log.VisibleEnd(ctx)
	return logStatus{end: end, epoch: epoch, removals: removals}, err
}

// isIntact reports whether the log still contains the records that p was built from. It assumes that
// the record p.last exists, which replay verifies.
func (v *View[V]) isIntact(ctx context.Context, p *projection[V], now logStatus) (bool, error) {
	lost := now.epoch != p.checked.epoch || now.end.Less(p.last)
	erased := now.removals.Erasures != p.checked.removals.Erasures
	if lost || erased {
		return false, nil
	}
	if !mayBeRemoved(p.first, p.checked.removals, now.removals) {
		return true, nil
	}
	for _, err := range v.records(ctx, p.first.Prev(), p.first) {
		return err == nil, err
	}
	return false, nil
}

// replay applies the records that follow p.last, up to end. It also rereads p.last, and returns
// errLastRecordMissing if that record no longer exists.
func (v *View[V]) replay(ctx context.Context, p *projection[V], end evtlog.ID) error {
	if p.last == end {
		return nil
	}
	if p.last.IsZero() && !p.checked.removals.Tombstones.IsZero() {
		halfErased, err := v.log.HalfErased(ctx)
		if err != nil {
			return err
		}
		p.halfErased = halfErased
	}
	foundLast := p.last.IsZero()
	for r, err := range v.records(ctx, p.last.Prev(), end) {
		if err != nil {
			return err
		}
		if r.ID == p.last {
			foundLast = true
			continue
		}
		if !foundLast {
			break
		}
		if p.halfErased.Covers(r) {
			continue
		}
		if err := v.apply(&p.value, r); err != nil {
			return err
		}
		if p.first.IsZero() {
			p.first = r.ID
		}
		p.last = r.ID
	}
	if !foundLast {
		return errLastRecordMissing
	}
	return nil
}

// records returns the records in (after, to] that still exist, continuing after each gap.
func (v *View[V]) records(ctx context.Context, after, to evtlog.ID) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		for next := after; next.Less(to); {
			window := evtlog.Window{After: next, To: to}
			next = to
			for r, err := range v.log.Read(ctx, "", window) {
				if gap := tier.AsGap(err); gap != nil {
					v.reportLoss(gap)
					next = gap.To
				} else if !yield(r, err) {
					return
				}
			}
		}
	}
}

// reportLoss logs each gap of lost records once. An error from Read would disable the view for good,
// because a gap is permanent.
func (v *View[V]) reportLoss(gap *evtlog.GapError) {
	if tier.IsLoss(gap) && v.reported.Less(gap.To) {
		v.reported = gap.To
		v.log.Logger().Error("view omits lost records", "stream", v.log.Name(), "after", gap.After, "to", gap.To)
	}
}
