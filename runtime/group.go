package runtime

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/streamconsumer"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/positions"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// Group is a consumer group of a stream. Its consumers, also called members, can run in any number
// of processes and divide the records among themselves. The methods change the group in Redis, so
// they affect all of its consumers. Except for Consume, Resume, DeadLetters and Drop, they return
// [evtlog.ErrNoGroup] if the group does not exist.
//
// If the stream has an archive, the group's state is archived and survives the loss of Redis.
// Pause, Resume, Seek, Retry, DeadLetterNow and Delete return after their change is archived. If
// the archive is unavailable, their error states whether the change was applied in Redis, in which
// case it is archived later. A process without access to the archive may emit
// [notice.PositionsNotStored] instead.
type Group struct {
	stream *Stream
	name   string
}

// Group returns the handle of the consumer group with the given name. It does not contact Redis;
// [Group.Consume] creates the group.
func (s *Stream) Group(name string) *Group { return &Group{stream: s, name: name} }

// Name returns the name of the group.
func (g *Group) Name() string { return g.name }

// Stream returns the stream of the group.
func (g *Group) Stream() *Stream { return g.stream }

// path returns the stream and group names for use in messages.
func (g *Group) path() string { return string(g.stream.name) + "/" + g.name }

// consumers returns the group's consumers in this runtime.
func (g *Group) consumers() []*Consumer {
	return slices.DeleteFunc(g.stream.rt.Consumers(), func(c *Consumer) bool { return c.group.name != g.name || c.group.stream != g.stream })
}

// Member describes a consumer of a group, which may run in any process or may have stopped.
type Member struct {
	// Name is the consumer's name. See [ConsumerConfig.Name].
	Name string
	// Pending is the number of records that the consumer has fetched but not acknowledged.
	Pending int64
	// Idle is the time since the consumer's last command, or -1 if that is unknown.
	Idle time.Duration
}

// Members returns the members of the group in all processes.
func (g *Group) Members(ctx context.Context) ([]Member, error) {
	found, err := g.members(ctx)
	if err != nil {
		return nil, err
	}
	members := make([]Member, len(found))
	for i, m := range found {
		members[i] = Member(m)
	}
	return members, nil
}

// members lists the group's consumers. If Redis has lost the group, it first restores the group
// from the archive.
func (g *Group) members(ctx context.Context) (members []redislog.MemberInfo, err error) {
	err = g.use(ctx, func(group *redislog.Group) (err error) {
		members, err = group.Members(ctx)
		return err
	})
	return members, g.explainMissing(err)
}

// use is like [Stream.withGroups] for commands of this group, which it restores if necessary.
func (g *Group) use(ctx context.Context, commands func(*redislog.Group) error) error {
	return g.stream.recovery.WithGroups(ctx, func() error {
		err := commands(g.stream.redis.Group(g.name))
		if errors.Is(err, evtlog.ErrNoGroup) {
			// A restore begins a new epoch, so the commands run again.
			if err := g.restore(ctx); err != nil {
				return err
			}
		}
		return err
	})
}

// explainMissing replaces the Redis reply about an unknown group, which names commands and keys that
// the caller has not used. It returns any other err unchanged.
func (g *Group) explainMissing(err error) error {
	if !errors.Is(err, evtlog.ErrNoGroup) {
		return err
	}
	return fmt.Errorf("%w: %q in stream %s; check the name, or start a consumer to create the group", evtlog.ErrNoGroup, g.name, g.stream.name)
}

// RemoveMember removes the stopped consumer named member from the group, transfers its pending
// records to the consumer named successor, and returns their number. It fails if member has worked
// on one of these records within minIdle.
func (g *Group) RemoveMember(ctx context.Context, member, successor string, minIdle time.Duration) (int64, error) {
	var total int64
	err := g.use(ctx, func(group *redislog.Group) error {
		moved, err := group.RemoveMember(ctx, member, successor, minIdle)
		total += moved
		return err
	})
	return total, err
}

// Delete stops the group's consumers in this runtime and removes the group, including its position,
// its pending and retried records and its paused state. Stop the consumers in other processes
// first, because they would recreate the group.
func (g *Group) Delete(ctx context.Context) error {
	if _, err := g.Members(ctx); err != nil {
		return err
	}
	for _, c := range g.consumers() {
		if err := c.Stop(ctx); err != nil {
			return err
		}
	}
	return g.change(ctx, func() error { return g.stream.redis.Group(g.name).Delete(ctx) })
}

// Pause pauses the group in all processes until [Group.Resume] is called, even if the processes
// restart. The consumers finish their running handler calls and read no more records. Pause returns
// when the consumers in this runtime have paused; those in other processes follow within about a
// second. If ctx ends during that wait, the group stays paused. A paused consumer is reported as
// [notice.Degraded] with [evtlog.ErrPaused].
func (g *Group) Pause(ctx context.Context) error {
	if err := g.setPaused(ctx, true); err != nil {
		return err
	}
	return awaitPaused(ctx, g.consumers())
}

// Resume lets a paused group continue in all processes. If a [Group.Seek] is in progress, the
// consumers continue when it has finished.
func (g *Group) Resume(ctx context.Context) error {
	if err := g.setPaused(ctx, false); err != nil {
		return err
	}
	return syncPause(ctx, g.consumers())
}

func (g *Group) setPaused(ctx context.Context, paused bool) error {
	err := g.change(ctx, func() error { return g.stream.redis.Group(g.name).SetPaused(ctx, paused) })
	return g.explainMissing(err)
}

// syncPause makes the consumers read the group's paused state immediately.
func syncPause(ctx context.Context, members []*Consumer) error {
	for _, m := range members {
		if err := m.actor.SyncPause(ctx); err != nil {
			return fmt.Errorf("a consumer has not yet checked whether group %s is paused: %w", m.group.path(), err)
		}
	}
	return nil
}

// awaitPaused waits until the members have paused.
func awaitPaused(ctx context.Context, members []*Consumer) error {
	if err := syncPause(ctx, members); err != nil {
		return err
	}
	for _, m := range members {
		if err := m.actor.AwaitPause(ctx); err != nil {
			return fmt.Errorf("group %s did not finish pausing: %w", m.group.path(), err)
		}
	}
	return nil
}

// SeekReport describes the effects of [Group.Seek], or the effects that [Group.PlanSeek] predicts.
type SeekReport struct {
	// From and Target are the group's positions before and after the seek.
	From, Target evtlog.ID
	// Pending is the number of unacknowledged records, which the seek removes from the pending
	// list.
	Pending int64
	// SkippedRecords is the number of unread records that the group will never receive.
	// RedeliveredRecords is the number of records that it has read and will receive again.
	SkippedRecords, RedeliveredRecords int64
	// Exact is false if the counts omit records that can no longer be read, for example because
	// they were trimmed without an archive.
	Exact bool
	// Done reports whether the group was moved. It is false for [Group.PlanSeek].
	Done bool
}

// Seek moves the group so that it continues with the first record whose ID is greater than after.
// The zero ID moves it to the oldest record, and an ID beyond the newest record moves it to the
// end. To seek to a time, pass the field After of the window from [evtlog.Since]. Seek clears the
// group's pending records and its missed range (see [Lag]).
//
// The consumers in this runtime are paused during the call. If other processes have consumers,
// pause the group first, because an acknowledgement that they sent before the seek could take
// effect after it.
func (g *Group) Seek(ctx context.Context, after evtlog.ID) (SeekReport, error) {
	if err := g.restore(ctx); err != nil { // first, because members that wait for the archive do not pause
		return SeekReport{}, err
	}
	members := g.consumers()
	for _, m := range members {
		end := m.actor.BeginSeek()
		defer end()
	}
	if err := awaitPaused(ctx, members); err != nil {
		return SeekReport{}, err
	}
	var plan *redislog.SeekPlan
	err := g.change(ctx, func() error {
		moved, err := g.move(ctx, after, false)
		if err == nil {
			plan = &moved
		}
		return err
	})
	if plan == nil {
		return SeekReport{}, err
	}
	g.stream.activity.Touch() // the group may need archived records now
	for _, m := range members {
		m.actor.Moved(plan.Target)
	}
	report, countErr := g.describeSeek(ctx, *plan)
	report.Done = true
	return report, errors.Join(err, countErr)
}

// PlanSeek returns the report that [Group.Seek] would return, and changes nothing.
func (g *Group) PlanSeek(ctx context.Context, after evtlog.ID) (SeekReport, error) {
	var plan redislog.SeekPlan
	err := g.use(ctx, func(*redislog.Group) (err error) {
		plan, err = g.move(ctx, after, true)
		return err
	})
	if err != nil {
		return SeekReport{}, err
	}
	return g.describeSeek(ctx, plan)
}

// move moves the group in Redis, unless dryRun is set.
func (g *Group) move(ctx context.Context, after evtid.ID, dryRun bool) (redislog.SeekPlan, error) {
	archived, err := g.stream.Admin().Watermark(ctx)
	if err != nil {
		return redislog.SeekPlan{}, fmt.Errorf("group %s was not moved: cannot read the archive's watermark: %w", g.path(), err)
	}
	return g.stream.redis.Group(g.name).Seek(ctx, after, archived, dryRun)
}

// describeSeek counts the effects of a move.
func (g *Group) describeSeek(ctx context.Context, plan redislog.SeekPlan) (SeekReport, error) {
	s := g.stream
	report := SeekReport{From: plan.From, Target: plan.Target, Pending: plan.Pending, Exact: true}
	if s.archive == nil {
		trimmed, err := s.redis.Trimmed(ctx)
		if err != nil {
			return report, err
		}
		report.Exact = !evtid.Earlier(plan.From, plan.Target).Less(trimmed) || plan.From == plan.Target
	}
	var skippedErr, repeatedErr error
	report.SkippedRecords, skippedErr = report.count(ctx, s, plan.Skipped)
	report.RedeliveredRecords, repeatedErr = report.count(ctx, s, plan.Repeated)
	return report, errors.Join(skippedErr, repeatedErr)
}

// count counts the records of a span. It skips unreadable ranges, and sets r.Exact to false if
// there are any.
func (r *SeekReport) count(ctx context.Context, s *Stream, span redislog.Span) (n int64, err error) {
	if span.Empty() {
		return 0, nil
	}
	for _, err = range s.reader.Read(ctx, evtlog.Window{After: span.After, To: span.To}) {
		if err == nil {
			n++
		}
	}
	if uncounted, missing := logreader.MissingTo(err); missing && span.After.Less(uncounted) {
		r.Exact = false
		span.After = uncounted
		rest, err := r.count(ctx, s, span)
		return n + rest, err
	}
	return n, err
}

// newPositions returns the component that stores the groups' positions in the archive and restores
// them.
func (s *Stream) newPositions() *positions.Keeper {
	return positions.New(positions.Config{
		Stream: s.name, Archive: s.archive, Log: s.redis, Dead: s.rt.client.Log(s.name.Dead()),
		ParseDeadLetter: recordOfLetter, Recovery: func() *recovery.Recoverer { return s.recovery }, InProcess: s.rt.inProcess(),
		Activity: &s.activity, Observer: s.rt.cfg.Observer,
	})
}

// recordOfLetter returns the pending state to restore for a record if Redis loses its dead letter.
// The record keeps one attempt, so that the new dead letter again contains the handler's error.
func recordOfLetter(r evtlog.Record) (group string, record redislog.Unfinished, ok bool) {
	l, ok := parseDeadLetter(r)
	return l.Group, redislog.Unfinished{ID: l.Origin, Attempts: max(l.Attempts-1, 0)}, ok
}

// memberPositions returns nil if the stream has no archive.
func (s *Stream) memberPositions() streamconsumer.Positions {
	if s.positions == nil {
		return nil
	}
	return s.positions
}

// restore recreates the group from the archive if Redis has lost it.
func (g *Group) restore(ctx context.Context) error {
	state, err := g.stream.recovery.AwaitGroups(ctx)
	if err != nil {
		return err
	}
	if g.stream.positions == nil || !state.Ready() {
		return nil
	}
	return g.stream.positions.AwaitGroup(ctx, g.name)
}

var errUnconfirmed = errors.New("the change is not confirmed in the archive, and would be undone if Redis lost its data; run a process that opens the stream with its archive")

// change calls apply to modify the group in Redis, and waits until the result is archived if the
// stream has an archive. apply must be idempotent, because it may be called more than once.
func (g *Group) change(ctx context.Context, apply func() error) error {
	s := g.stream
	state, err := s.recovery.AwaitGroups(ctx)
	if err != nil {
		return err
	}
	if s.recovery.IsArchived() && !state.Exists { // archiving the change would create a stream whose name may be misspelt
		return apply()
	}
	// A loss during apply must not be reported as a missing group.
	checked := func() error { return s.recovery.WithGroups(ctx, apply) }
	if s.positions != nil {
		return s.positions.Change(ctx, g.name, checked)
	}
	unconfirmed, err := positions.ChangeWithoutArchive(ctx, s.redis, s.recovery, checked)
	if unconfirmed && err == nil {
		s.rt.cfg.Observer.Emit(notice.PositionsNotStored{Stream: s.name, Group: g.name, Err: errUnconfirmed})
	}
	return err
}
