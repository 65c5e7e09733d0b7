package positions

import (
	"cmp"
	"context"

	"github.com/evtlog/evtlog/internal/engine/recovery"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Stored implements [recovery.Snapshots]. It bypasses the cached snapshot, which does not show that the
// stream has been deleted.
func (k *Keeper) Stored(ctx context.Context) (recovery.Stored, error) {
	id, err := k.watermark(ctx, k.cfg.Stream.Positions())
	if err != nil {
		return recovery.Stored{}, err
	}
	s, err := k.readSnapshot(ctx, id)
	return recovery.Stored{Exists: !s.id.IsZero() && !s.dropped, Settings: s.Settings, Backlogs: s.Backlogs}, err
}

// StoreSettings implements [recovery.Snapshots]. The new snapshot repeats the stored positions.
func (k *Keeper) StoreSettings(ctx context.Context, in redislog.State, prev, next redislog.Settings) error {
	unlock, err := k.acquire(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	current, err := k.readBoth(ctx, in)
	if err != nil {
		return err
	}
	if k.newest.Settings != prev || k.newest.isAheadOf(current) {
		return errRetrySync
	}
	return k.storeSnapshot(ctx, in, redislog.GroupPositions{Version: current.Version, Groups: k.newest.Groups}, next, k.newest.Backlogs)
}

// UpdateBacklogs implements [recovery.Snapshots]. The new snapshot repeats the stored positions.
func (k *Keeper) UpdateBacklogs(ctx context.Context, in redislog.State, update func([]recovery.Backlog) ([]recovery.Backlog, bool)) error {
	unlock, err := k.acquire(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	current, err := k.readBoth(ctx, in)
	if err != nil {
		return err
	}
	backlogs, changed := update(k.newest.Backlogs)
	if !changed {
		return nil
	}
	if k.newest.isAheadOf(current) {
		return k.requestRestore(ctx)
	}
	unchanged := redislog.GroupPositions{Version: current.Version, Groups: k.newest.Groups}
	return k.storeSnapshot(ctx, in, unchanged, cmp.Or(k.newest.Settings, in.Settings), backlogs)
}
