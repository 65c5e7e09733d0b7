package runtime

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/streamconsumer"
)

// NoDelay as [ConsumerConfig.Delay] ends the delay of a group. A Delay of zero does not: a group
// rejects such a member, so that a forgotten setting cannot handle all waiting records at once.
const NoDelay = streamconsumer.NoDelay

// checkDelay returns a [*evtlog.ConfigError] if the stream may remove a record before it is due.
func (s StreamConfig) checkDelay(delay time.Duration) error {
	var reason, hint string
	switch keep := s.Retention; {
	case delay <= 0:
		return nil
	case s.Expire > 0 && s.Expire <= delay:
		reason = fmt.Sprintf("the records of %s expire after %s, before they are handled", s.Name, s.Expire)
		hint = "raise Expire well above the delay"
	case s.Archive != nil:
		return nil
	case keep.For > 0 && keep.For <= delay:
		reason = fmt.Sprintf("%s has no archive, and its records are trimmed after %s, before they are handled", s.Name, keep.For)
		hint = "give it an archive, or raise its retention well above the delay"
	case keep.Last > 0:
		reason = fmt.Sprintf("%s has no archive and keeps %d records, so a burst would trim records that wait", s.Name, keep.Last)
		hint = "give it an archive, or a retention by age well above the delay"
	default:
		return nil
	}
	return &evtlog.ConfigError{Field: "Delay", Value: delay.String(), Reason: reason, Hint: hint}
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
