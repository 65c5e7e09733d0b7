package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/lease"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/internal/storage/tombstone"
)

// An erasure, and the routine removal of finished entities, has four steps:
//
//  1. Lock the keys in the archive, and publish the new version of the tombstones in Redis. Each append of an
//     entity names the version at which the entity has checked its key, and is rejected if that version is out
//     of date. No entity can therefore append to a locked key.
//  2. Archive the records that are in Redis, and store the tombstones.
//  3. Purge: remove the records that the tombstones cover from all tiers.
//  4. Settle the tombstones, which unlocks the keys.
//
// A crash before step 2 has erased nothing. After step 2, any process can finish the erasure. A lease keeps
// processes from interrupting each other, but correctness does not depend on the lease.

const (
	erasureLease = "erase"
	// pollInterval is the time between two checks of another process's lease.
	pollInterval = 10 * time.Millisecond
	// unlockTimeout limits the attempt to unlock the keys of a failed erasure.
	unlockTimeout = 2 * time.Second
)

// erasure is the state of one attempt to erase or remove keys.
type erasure struct {
	Stream
	bucket tier.BucketArchive
	log    *tombstone.Log
	// state contains the epoch in which the attempt began. After a loss of Redis, it has to begin again.
	state redislog.State
}

// eraseRequest is the state that all attempts to erase a batch of keys share.
type eraseRequest struct {
	keys []string
	// through is the ID up to which the keys are erased, or zero until the tombstones are stored. A later attempt
	// must keep it, because another process may have finished the erasure, and the keys may have new records.
	through evtid.ID
}

// Erase removes the records with the given keys from all tiers and from the copies that consumer
// groups hold, and returns the number of records. The caller must then erase the dead-letter stream,
// even after an [*UnarchivableError].
func (s Stream) Erase(ctx context.Context, keys []string) (erased int, err error) {
	var unarchivable []string
	for batch := range slices.Chunk(keys, tombstone.MaxKeys) {
		request := &eraseRequest{keys: batch}
		var left []string
		err := s.withErasure(ctx, func(e *erasure) error {
			result, err := e.erase(ctx, request)
			erased += result.records
			left = result.unarchivable
			return err
		})
		if err != nil {
			return erased, err
		}
		unarchivable = append(unarchivable, left...)
	}
	if len(unarchivable) > 0 {
		return erased, &UnarchivableError{Stream: s.name(), Entries: unarchivable}
	}
	return erased, nil
}

// FinishErasures completes the erasures and removals that were interrupted, and unlocks their keys.
func (s Stream) FinishErasures(ctx context.Context) error {
	if _, hasBucket := s.Archive.(tier.BucketArchive); !hasBucket {
		return nil
	}
	log, err := tombstone.Open(ctx, s.Archive, s.name())
	if err != nil {
		return err
	}
	if log.IsSettled() {
		return nil
	}
	if err := s.withErasure(ctx, func(e *erasure) error { return e.finishInterrupted(ctx) }); err != nil {
		return fmt.Errorf("cannot finish an interrupted erasure, whose keys are unavailable: %w", err)
	}
	return nil
}

// withErasure calls attempt with the lease, and again if another process or a loss of Redis has interfered.
func (s Stream) withErasure(ctx context.Context, attempt func(*erasure) error) error {
	bucket, ok := s.Archive.(tier.BucketArchive)
	if !ok {
		return errors.New("erasure requires an archive with a bucket; configure a bucket, which can be a local directory (see docs/operate/history.md)")
	}
	defer s.InvalidateCopies()
	for {
		e := &erasure{Stream: s, bucket: bucket}
		end, err := e.begin(ctx)
		if err != nil {
			return err
		}
		err = attempt(e)
		end()
		if !errors.Is(err, archive.ErrConflict) && !redislog.IsOutdated(err) {
			return err
		}
	}
}

func (e *erasure) begin(ctx context.Context) (end func(), err error) {
	e.state, err = e.Recovery.Sync(ctx)
	if err != nil {
		return nil, err
	}
	release, err := awaitLease(ctx, lease.New(e.Redis.Lease(erasureLease), lease.Config{}))
	if err != nil {
		return nil, err
	}
	e.log, err = tombstone.Open(ctx, e.Archive, e.name())
	if err != nil {
		release()
		return nil, err
	}
	return release, nil
}

func awaitLease(ctx context.Context, l *lease.Lease) (release func(), err error) {
	for {
		held, err := l.Acquire(ctx)
		if err != nil {
			return nil, err
		}
		if held {
			return l.Keep(ctx), nil
		}
		if err := supervise.Wait(ctx, pollInterval); err != nil {
			return nil, fmt.Errorf("another erasure is still running: %w", err)
		}
	}
}

func (e *erasure) erase(ctx context.Context, r *eraseRequest) (purged, error) {
	if !e.state.Ready() { // the stream does not exist, but a deletion may have left records in the bucket
		return e.purge(ctx, batches{e.state.Published: r.keys}, matchKeys(r.keys, e.state.Published))
	}
	if err := e.bucket.CheckStream(ctx, e.name()); err != nil {
		return purged{}, err
	}
	interrupted, err := e.log.After(ctx, e.log.Settled)
	if err != nil {
		return purged{}, err
	}
	if r.through.IsZero() {
		var through evtid.ID
		err := e.storeTombstones(ctx, r.keys, func(watermark evtid.ID) ([]tombstone.Tombstone, error) {
			through = watermark
			return e.describe(ctx, r.keys, through)
		})
		if err != nil {
			return purged{}, err
		}
		r.through = through
	}
	result, err := e.purge(ctx, batches{r.through: r.keys}, matchKeys(r.keys, r.through))
	if err != nil {
		return result, err
	}
	if err := e.purgeSet(ctx, interrupted); err != nil {
		return result, err
	}
	return result, e.settle(ctx)
}

// matchKeys selects the records of the keys up to an ID, and those that no archive can store.
func matchKeys(keys []string, through evtid.ID) func(evtlog.Record) bool {
	wanted := map[string]bool{}
	for _, key := range keys {
		wanted[key] = true
	}
	return func(r evtlog.Record) bool {
		return wire.IsErasedWith(r, wanted) && (!through.Less(r.ID) || evtlog.CheckSize(r.Fields) != nil)
	}
}

// storeTombstones performs steps 1 and 2. decide receives a watermark above which the entities of the keys
// have no record, and returns the tombstones.
func (e *erasure) storeTombstones(ctx context.Context, keys []string, decide func(watermark evtid.ID) ([]tombstone.Tombstone, error)) error {
	now, err := e.Redis.Time(ctx)
	if err != nil {
		return err
	}
	nowID, _ := evtid.Before(now) // zero if the clock is before all IDs
	if err := e.log.Lock(ctx, keys, evtid.Later(nowID, e.state.Tombstones)); err != nil {
		return err
	}
	watermark, err := e.stopEntities(ctx)
	if err != nil {
		return e.giveUp(ctx, err)
	}
	tombstones, err := decide(watermark)
	if err != nil {
		return e.giveUp(ctx, err)
	}
	return e.log.Add(ctx, tombstones)
}

// stopEntities makes the lock effective, and archives the records that were appended before.
func (e *erasure) stopEntities(ctx context.Context) (watermark evtid.ID, err error) {
	if err := e.Recovery.PublishTombstones(ctx, e.state, e.log.Version); err != nil {
		return watermark, err
	}
	e.InvalidateCopies()
	if err := e.Flush(ctx); err != nil {
		return watermark, err
	}
	return e.syncedWatermark(ctx)
}

// giveUp tries to unlock the keys, and returns cause.
func (e *erasure) giveUp(ctx context.Context, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlockTimeout)
	defer cancel()
	_ = e.log.Unlock(ctx) // otherwise FinishErasures unlocks them
	return cause
}

// describe returns a tombstone for each key that has records up to the ID through.
func (e *erasure) describe(ctx context.Context, keys []string, through evtid.ID) (tombstones []tombstone.Tombstone, err error) {
	endedWindows, err := e.Recovery.EndedWindows(ctx)
	if err != nil {
		return nil, err
	}
	for _, key := range keys {
		records := archive.Range{To: through, AtLeast: through, Key: key}
		spans, err := e.Archive.Spans(ctx, e.name(), records, 1) // unlike a read, this finds a record's second key
		if err != nil {
			return nil, err
		}
		if len(spans) == 0 {
			continue
		}
		t := e.log.New(key, through)
		for r, err := range tier.SkipGaps(ctx, e.Archive, e.name(), records) {
			if err != nil {
				return nil, err
			}
			if _, isEvent := r.Get(entitylog.SeqField); isEvent {
				t.AddCommand(r)
			}
			if endedWindows.Less(r.ID) {
				t.AddAppend(r)
			}
		}
		tombstones = append(tombstones, t)
	}
	return tombstones, nil
}

func (e *erasure) finishInterrupted(ctx context.Context) error {
	if e.log.IsSettled() || !e.state.Ready() {
		return nil
	}
	interrupted, err := e.log.After(ctx, e.log.Settled)
	if err != nil {
		return err
	}
	if err := e.purgeSet(ctx, interrupted); err != nil {
		return err
	}
	return e.settle(ctx)
}

// purgeSet purges keys of which only the hashes are known. It finds them in the archive's list of keys,
// which a key leaves only after its records.
func (e *erasure) purgeSet(ctx context.Context, erased tombstone.Set) error {
	if erased.IsEmpty() {
		return nil
	}
	found := batches{}
	for key, err := range tier.AllKeys(ctx, e.Archive, e.name(), "", "") {
		if err != nil {
			return err
		}
		if through := erased.Through(key); !through.IsZero() {
			found[through] = append(found[through], key)
		}
	}
	_, err := e.purge(ctx, found, erased.Covers)
	return err
}

// settle performs step 4. It tells Redis first, because recovery rolls back a Redis that lacks a settled tombstone.
func (e *erasure) settle(ctx context.Context) error {
	if err := e.Redis.Epoch().PublishTombstones(ctx, e.state, evtid.ID{}, e.log.Newest); err != nil {
		return err
	}
	if err := e.log.Settle(ctx); err != nil {
		return err
	}
	now, err := e.Redis.Epoch().State(ctx)
	if err != nil {
		return err
	}
	if now.Purged.Less(e.log.Settled) { // Redis has just lost data, and its recovery may have come too early
		return e.Redis.Epoch().End(ctx)
	}
	return nil
}
