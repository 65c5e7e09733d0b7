package positions

import (
	"cmp"
	"context"
	"errors"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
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
	return k.storeSnapshot(ctx, in, redislog.GroupPositions{Version: current.Version, Groups: k.newest.Groups, Entities: k.newest.Entities}, next, k.newest.Backlogs, k.newest.Expiry)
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
	unchanged := redislog.GroupPositions{Version: current.Version, Groups: k.newest.Groups, Entities: k.newest.Entities}
	return k.storeSnapshot(ctx, in, unchanged, cmp.Or(k.newest.Settings, in.Settings), backlogs, k.newest.Expiry)
}

// Expiry implements [lifecycle.ExpiryStore]. Like [Keeper.Stored], it bypasses the cached snapshot.
func (k *Keeper) Expiry(ctx context.Context) (lifecycle.StoredExpiry, error) {
	id, err := k.watermark(ctx, k.cfg.Stream.Positions())
	if err != nil {
		return lifecycle.StoredExpiry{}, err
	}
	s, err := k.readSnapshot(ctx, id)
	return s.Expiry, err
}

// SwapExpiry implements [lifecycle.ExpiryStore].
func (k *Keeper) SwapExpiry(ctx context.Context, prev, next lifecycle.StoredExpiry) (swapped bool, err error) {
	in, err := k.cfg.Recovery().Await(ctx)
	if err != nil {
		return false, err
	}
	if _, err := k.sync(ctx, restoreOnly); err != nil {
		return false, err
	}
	err = k.storeExpiry(ctx, in, prev, next)
	if errors.Is(err, evtlog.ErrRecovering) {
		return false, nil
	}
	return err == nil, err
}

func (k *Keeper) storeExpiry(ctx context.Context, in redislog.State, prev, next lifecycle.StoredExpiry) error {
	unlock, err := k.acquire(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	k.newest = snapshot{} // the stream may have been deleted since the snapshot was read
	current, err := k.readBoth(ctx, in)
	if err != nil {
		return err
	}
	if k.newest.Expiry != prev || k.newest.isAheadOf(current) {
		return errRetrySync
	}
	if err := k.deadLetters.addTo(ctx, in.Epoch, current); err != nil {
		return err
	}
	return k.storeCurrent(ctx, in, current, next)
}
