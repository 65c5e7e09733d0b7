package runtime

import (
	"context"
	"errors"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/streamconsumer"
	"github.com/evtlog/evtlog/internal/upkeep"
)

// NoDelay as [ConsumerConfig.Delay] ends the delay of a group. A Delay of zero does not: a group
// rejects such a member, so that a forgotten setting cannot handle all waiting records at once.
const NoDelay = streamconsumer.NoDelay

// checkDelay returns a [*evtlog.ConfigError] if the stream may remove a record before it is due.
func (s StreamConfig) checkDelay(delay time.Duration) error {
	return upkeep.Lifetime{Stream: s.Name, Retention: s.Retention, Expire: s.Expire, Archived: s.Archive != nil}.CheckDelay(delay)
}

// caughtUpWithDue is caughtUp for a delayed group. top is the newest record that the group has read.
func (g *Group) caughtUpWithDue(ctx context.Context, delay time.Duration) (top evtlog.ID, done bool, err error) {
	// This comes first: a record that is read in between is then pending.
	next, err := g.stream.redis.NextDue(ctx, g.name, delay)
	if errors.Is(err, evtlog.ErrNoGroup) {
		return top, false, nil // the members create the group again
	}
	if err != nil {
		return top, false, err
	}
	if next.AwaitsFill() {
		g.stream.activity.Touch()
		return top, false, nil
	}
	if next.Exists && next.Wait == 0 {
		return top, false, nil
	}
	return g.finishedThrough(ctx, evtlog.ID{})
}
