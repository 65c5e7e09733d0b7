package positions

import (
	"context"
	"errors"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Handled returns, for each group, a position that covers only records which the group has acknowledged. It
// first restores the groups that Redis has lost. Unlike a snapshot, the result includes the groups that only
// other Redis clients use.
func (k *Keeper) Handled(ctx context.Context) (map[string]redislog.Position, error) {
	for {
		state, err := k.cfg.Recovery().AwaitReadable(ctx)
		if err != nil {
			return nil, err
		}
		if !state.Ready() { // the stream has never had a group
			return nil, nil
		}
		groups, err := k.readHandled(ctx, state)
		if !errors.Is(err, evtlog.ErrRecovering) {
			return groups, err
		}
	}
}

func (k *Keeper) readHandled(ctx context.Context, in redislog.State) (map[string]redislog.Position, error) {
	unlock, err := k.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()
	current, err := k.readBoth(ctx, in)
	if err != nil {
		return nil, err
	}
	if k.newest.isAheadOf(current) {
		return nil, k.requestRestore(ctx)
	}
	all, err := k.cfg.Log.Groups().List(ctx)
	if err != nil {
		return nil, err
	}
	for _, g := range all {
		position, known := current.Groups[g.Name]
		if !known {
			position, err = k.foreignPosition(ctx, g)
			if err != nil {
				return nil, err
			}
		}
		missed, err := k.cfg.Log.Group(g.Name).Missed(ctx)
		if err != nil {
			return nil, err
		}
		if !missed.To.IsZero() { // the group needs these records after a seek
			position = position.Before(missed.After.Next())
		}
		current.Groups[g.Name] = position
	}
	return current.Groups, nil
}

// foreignPosition returns a position before the oldest pending record of a group that only other clients use.
func (k *Keeper) foreignPosition(ctx context.Context, g redislog.GroupInfo) (redislog.Position, error) {
	position := redislog.Position{Read: g.LastDelivered}
	oldest, err := k.cfg.Log.Group(g.Name).Pending(ctx, evtid.ID{}, 1, "", 0)
	if len(oldest) > 0 {
		position = position.Before(oldest[0].ID)
	}
	return position, err
}
