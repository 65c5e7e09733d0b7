package runtime

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// drainPoll is the time between two checks of the groups while draining.
const drainPoll = 20 * time.Millisecond

// Drain waits until every group with a consumer in this runtime has acknowledged all records of its
// stream, except records whose [ConsumerConfig.Delay] has not passed. It also waits for records
// that handlers append during the call, so stop other appends first. If ctx ends, the error names a
// group that is behind. Drain does not wait for the archive; call [Stream.ArchiveAndTrim] for that.
//
// Drain also waits until the deadlines of entities that have passed have fired, and until the groups
// have handled the resulting events. It does not wait for future deadlines.
//
// Finally, if a stream's entities have a KeepFinished, Drain uploads that stream to its bucket, and removes
// the finished keys that are old enough. A removal that has to be delayed is not an error.
func (rt *Runtime) Drain(ctx context.Context) error {
	var previous []evtlog.ID
	for {
		ends, err := rt.drainDeadlines(ctx)
		if err != nil {
			return err
		}
		if err := drain(ctx, rt.Consumers); err != nil {
			return err
		}
		if slices.Equal(previous, ends) { // the previous round appended nothing that could set a deadline
			return rt.drainRemovals(ctx)
		}
		previous = ends
	}
}

// Drain waits until the consumer's group has acknowledged all records, except those whose
// [ConsumerConfig.Delay] has not passed. See [Runtime.Drain] for details.
func (c *Consumer) Drain(ctx context.Context) error {
	return drain(ctx, func() []*Consumer { return []*Consumer{c} })
}

// drainSet lists the consumers whose groups Drain waits for.
type drainSet []*Consumer

func drain(ctx context.Context, consumers func() []*Consumer) error {
	for {
		d := drainSet(consumers())
		behind, err := d.unfinishedGroup(ctx)
		if err != nil && !errors.Is(err, evtlog.ErrRecovering) {
			return fmt.Errorf("cannot drain group %s: %w%s", behind, err, d.lastFailure(behind))
		}
		if behind == "" {
			return nil
		}
		if ended := supervise.Wait(ctx, drainPoll); ended != nil {
			return fmt.Errorf("group %s is still behind: %w%s", behind, errors.Join(ended, err), d.lastFailure(behind))
		}
	}
}

// lastFailure returns an error message suffix with the last handler error of a group, or "" if
// there is none.
func (d drainSet) lastFailure(group string) string {
	for _, m := range d {
		if err := m.actor.Stats().LastFailure; err != nil && m.group.path() == group {
			return " (last handler error: " + err.Error() + ")"
		}
	}
	return ""
}

// unfinishedGroup returns the path of a group that has records left, or "" if all groups have
// finished. It checks every group twice, because a handler may append to a stream that has already
// been checked. If both checks find the groups finished at the same IDs, they were all finished at
// the same moment.
func (d drainSet) unfinishedGroup(ctx context.Context) (string, error) {
	first, behind, err := d.checkGroups(ctx)
	if err != nil {
		return behind, err
	}
	if behind != "" {
		return behind, nil
	}
	second, behind, err := d.checkGroups(ctx)
	if err != nil {
		return behind, err
	}
	if behind != "" {
		return behind, nil
	}
	for i, m := range d {
		if first[i] != second[i] {
			return m.group.path(), nil
		}
	}
	return "", nil
}

// checkGroups returns the ID up to which each consumer's group has finished, or the path of the
// first unfinished group.
func (d drainSet) checkGroups(ctx context.Context) (tops []evtid.ID, behind string, err error) {
	for _, m := range d {
		var top evtid.ID
		var done bool
		err := m.group.stream.recovery.WithGroups(ctx, func() (err error) {
			top, done, err = m.caughtUp(ctx)
			return err
		})
		if err != nil {
			return nil, m.group.path(), err
		}
		if !done {
			return nil, m.group.path(), nil
		}
		tops = append(tops, top)
	}
	return tops, "", nil
}

// caughtUp reports whether the consumer's group has acknowledged all due records. top is the ID of
// the newest due record.
func (c *Consumer) caughtUp(ctx context.Context) (top evtid.ID, done bool, err error) {
	if delay := c.actor.Delay(); delay > 0 {
		return c.group.caughtUpWithDue(ctx, delay)
	}
	// The top is read first, so that the call does not wait for records that are appended later.
	top, err = c.group.stream.redis.Last(ctx)
	if err != nil {
		return top, false, err
	}
	_, done, err = c.group.finishedThrough(ctx, top)
	return top, done, err
}

// finishedThrough reports whether the group has read all records up to top and has none left to
// finish. position is valid only if done is true.
func (g *Group) finishedThrough(ctx context.Context, top evtid.ID) (position evtid.ID, done bool, err error) {
	group := g.stream.redis.Group(g.name)
	info, err := group.Info(ctx)
	if errors.Is(err, evtlog.ErrNoGroup) {
		return position, false, nil // the members create the group again
	}
	if err != nil {
		return position, false, err
	}
	done, err = g.hasFinished(ctx, info, top)
	if !done {
		return position, false, err
	}
	signals, err := group.Signals(ctx)
	return info.LastDelivered, !signals.Redrive, err
}

// hasFinished reports whether the group has acknowledged all records up to top. The group may never
// reach top itself, because recovery can undo the newest appends.
func (g *Group) hasFinished(ctx context.Context, info redislog.GroupInfo, top evtid.ID) (bool, error) {
	if finished(top, info.LastDelivered, info.Pending) {
		return true, nil
	}
	if info.Pending > 0 || info.Lagging || !g.stream.recovery.IsArchived() {
		return false, nil
	}
	unread, err := g.stream.redis.PageBefore(ctx, info.LastDelivered, top, 1)
	return err == nil && len(unread) == 0, err
}

// finished reports whether a group has handled everything.
func finished(top, delivered evtid.ID, pending int64) bool {
	return pending == 0 && !delivered.Less(top)
}
