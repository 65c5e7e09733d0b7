package lifecycle

import (
	"context"
	"maps"
	"slices"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/internal/storage/tombstone"
)

// RemoveKeys implements [entitylog.Runtime.RemoveKeys]. It has the steps of an erasure, but leaves alone
// whatever is newer than the removed records, and the copies of consumer groups.
func (s Stream) RemoveKeys(ctx context.Context, last map[string]evtid.ID) (removed []string, err error) {
	for batch := range slices.Chunk(slices.Sorted(maps.Keys(last)), tombstone.MaxKeys) {
		var gone []string
		err := s.withErasure(ctx, func(e *erasure) (err error) {
			gone, err = e.remove(ctx, batch, last)
			return err
		})
		if err != nil {
			return removed, err
		}
		removed = append(removed, gone...)
	}
	return removed, nil
}

func (e *erasure) remove(ctx context.Context, keys []string, last map[string]evtid.ID) (removed []string, err error) {
	if err := e.finishInterrupted(ctx); err != nil {
		return nil, err
	}
	floor, err := e.Archive.Floor(ctx, e.name())
	if err != nil {
		return nil, err
	}
	var due []string
	var through evtid.ID
	for _, key := range keys {
		if floor.Dropped.Less(last[key]) {
			continue
		}
		due = append(due, key)
		through = evtid.Later(through, last[key])
	}
	if through.IsZero() || !e.state.Ready() {
		return nil, nil
	}
	if err := e.evict(ctx, due, through); err != nil {
		return nil, err
	}
	err = e.storeTombstones(ctx, due, func(watermark evtid.ID) (_ []tombstone.Tombstone, err error) {
		due, err = e.unchanged(ctx, due, last, watermark)
		if err != nil {
			return nil, err
		}
		return e.describe(ctx, due, through)
	})
	if err != nil {
		return nil, err
	}
	if _, err := e.purgeArchive(ctx, through, due); err != nil {
		return nil, err
	}
	return due, e.settle(ctx)
}

// evict removes the keys' records up to an ID from Redis, but not from the log. That also stops the entities
// of a process without the archive, which cannot see a lock.
func (e *erasure) evict(ctx context.Context, keys []string, through evtid.ID) error {
	oldest, _, err := e.Redis.Page(ctx, evtid.ID{}, through, 1)
	if err != nil {
		return err
	}
	if len(oldest) > 0 {
		if _, err := e.eraseFromRedis(ctx, matchKeys(keys, through)); err != nil {
			return err
		}
	}
	return e.Redis.KeyIndex().ForgetLastIDs(ctx, keys)
}

// unchanged returns the keys whose newest record has their ID in last.
func (e *erasure) unchanged(ctx context.Context, keys []string, last map[string]evtid.ID, watermark evtid.ID) (same []string, err error) {
	for _, key := range keys {
		newest, err := e.firstID(ctx, archive.Range{AtLeast: watermark, Key: key, Reverse: true})
		if err != nil {
			return nil, err
		}
		if newest == last[key] {
			same = append(same, key)
		}
	}
	return same, nil
}

func (e *erasure) firstID(ctx context.Context, ids archive.Range) (evtid.ID, error) {
	for r, err := range tier.SkipGaps(ctx, e.Archive, e.name(), ids) {
		return r.ID, err
	}
	return evtid.ID{}, nil
}
