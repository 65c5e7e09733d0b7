package redislog

import (
	"context"
	"errors"
	"slices"

	"github.com/evtlog/evtlog/evtid"
)

var (
	tombstonesScript    = script("tombstones")
	deleteRevivedScript = script("delete_revived")
)

// ErrNewTombstones means that an erasure has begun since an entity looked up its key's tombstone. Nothing was
// written, and the entity must look it up again.
var ErrNewTombstones = errors.New("an erasure has begun")

// PublishTombstones raises [State.Tombstones] and [State.Purged], or replaces them during a recovery. It
// returns [evtlog.ErrRecovering] if in.Epoch has ended.
func (e *Epoch) PublishTombstones(ctx context.Context, in State, version, purged evtid.ID) error {
	cmd := e.log.evalIn(in, tombstonesScript, []string{e.log.stream.Key()}, positionOf(version), positionOf(purged))
	return e.log.exec(ctx, "publish the tombstones of", cmd, nil)
}

// DeleteRevived deletes erased records from the live stream. Call it after [Epoch.Diverge].
func (e *Epoch) DeleteRevived(ctx context.Context, in State, ids []evtid.ID) error {
	for part := range slices.Chunk(ids, deletesPerCall) {
		var entries []any
		for _, id := range part {
			entries = append(entries, id.Entry())
		}
		cmd := e.log.evalIn(in, deleteRevivedScript, []string{e.log.stream.Key()}, entries...)
		if err := e.log.exec(ctx, "delete erased records of", cmd, nil); err != nil {
			return err
		}
	}
	return nil
}
