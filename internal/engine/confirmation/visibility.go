package confirmation

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// IsVisible reports whether users may see a record that was read from Redis in the epoch of state. It
// takes the durability from state, because a process that does not write the stream has no such setting.
func IsVisible(id evtid.ID, state redislog.State) bool {
	return !state.Settings.Commit || !state.Published.Less(id)
}

// AwaitVisible returns nil once users may learn of a record that was just found in Redis. id may be zero.
func (w *Waiters) AwaitVisible(ctx context.Context, id evtid.ID) error {
	state, err := w.Recovery.AwaitReadable(ctx)
	if err != nil {
		return err
	}
	if IsVisible(id, state) {
		return nil
	}
	if w.Archive == nil {
		return fmt.Errorf("%w: record %s is not archived yet; try again", evtlog.ErrUnavailable, id)
	}
	err = w.Await(ctx, id)[0]
	if IsLost(err) {
		return fmt.Errorf("%w: record %s was lost before it was archived; try again", evtlog.ErrUnavailable, id)
	}
	if err != nil {
		return fmt.Errorf("record %s is not archived yet: %w", id, err)
	}
	return nil
}

// ConfirmNewest returns nil once users may learn that Redis, in the given epoch, named id as the newest
// record of a key. With Commit durability, that record must be archived, and Redis must
// not have lacked any archived record.
func (w *Waiters) ConfirmNewest(ctx context.Context, id evtid.ID, epoch string) error {
	if !w.AppendsWait {
		return nil
	}
	if err := w.AwaitVisible(ctx, id); err != nil {
		return err
	}
	return w.CheckEpoch(ctx, epoch)
}

// IncludeAcknowledged ensures, with Commit durability, that Redis accounts for every acknowledged
// record. If a write reaches the archive after a recovery, its appends are acknowledged although Redis
// is ready and lacks them. The result is the current epoch, or "" without Commit.
func (w *Waiters) IncludeAcknowledged(ctx context.Context) (epoch string, err error) {
	if !w.AppendsWait {
		return "", nil
	}
	state, err := w.Recovery.Sync(ctx)
	return state.Epoch, err
}

// CheckEpoch returns nil if Redis has agreed with the archive ever since the given epoch began.
func (w *Waiters) CheckEpoch(ctx context.Context, epoch string) error {
	state, err := w.Recovery.Sync(ctx)
	if err != nil {
		return err
	}
	if state.Epoch != epoch {
		return fmt.Errorf("%w: Redis may have lost data during the call; try again", evtlog.ErrRecovering)
	}
	return nil
}
