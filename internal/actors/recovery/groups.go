package recovery

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// IsArchived reports whether this process or another one archives the stream.
func (r *Recoverer) IsArchived() bool {
	return r.log.IsArchived() || r.cfg.Source != nil && r.cfg.Source.IsArchived()
}

// AwaitGroups returns once Redis has the stream's groups, which recovery may have to restore. It does
// not create the stream, and does not use the archive if the stream is ready.
func (r *Recoverer) AwaitGroups(ctx context.Context) (redislog.State, error) {
	if !r.IsArchived() {
		return redislog.State{}, nil
	}
	state, err := r.log.Epoch().State(ctx)
	if err != nil {
		return state, err
	}
	if state.Ready() {
		return state, nil
	}
	return r.AwaitReadable(ctx)
}

// WithGroups calls use after AwaitGroups, and calls it again if Redis may have lost data meanwhile.
func (r *Recoverer) WithGroups(ctx context.Context, use func() error) error {
	before, err := r.AwaitGroups(ctx)
	if err != nil {
		return err
	}
	for {
		result := use()
		after, err := r.AwaitGroups(ctx)
		if err != nil {
			return err
		}
		if after.Epoch == before.Epoch {
			return result
		}
		before = after
	}
}

var errGroupsRestored = fmt.Errorf("%w: Redis may have lost data during the call; try again", evtlog.ErrUnavailable)

// CheckGroupsSince returns an error if Redis may have lost data since the given state, which is a
// result of AwaitGroups. Use it instead of WithGroups for work that cannot be repeated.
func (r *Recoverer) CheckGroupsSince(ctx context.Context, before redislog.State) error {
	after, err := r.AwaitGroups(ctx)
	if err != nil {
		return err
	}
	if after.Epoch != before.Epoch {
		return errGroupsRestored
	}
	return nil
}

// Groups lists the stream's groups, after restoring them if Redis has lost data.
func (r *Recoverer) Groups(ctx context.Context) (groups []redislog.GroupInfo, err error) {
	err = r.WithGroups(ctx, func() (err error) {
		groups, err = r.log.Groups().List(ctx)
		return err
	})
	return groups, err
}
