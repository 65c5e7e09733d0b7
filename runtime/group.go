package runtime

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/streamconsumer"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime/internal/positions"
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
func (g *Group) members(ctx context.Context) ([]redislog.MemberInfo, error) {
	members, err := g.stream.redis.Group(g.name).Members(ctx)
	if !errors.Is(err, evtlog.ErrNoGroup) {
		return members, err
	}
	if err := g.restore(ctx); err != nil {
		return nil, err
	}
	return g.stream.redis.Group(g.name).Members(ctx)
}

// RemoveMember removes the stopped consumer named member from the group, transfers its pending
// records to the consumer named successor, and returns their number. It fails if member has worked
// on one of these records within minIdle.
func (g *Group) RemoveMember(ctx context.Context, member, successor string, minIdle time.Duration) (int64, error) {
	return g.stream.redis.Group(g.name).RemoveMember(ctx, member, successor, minIdle)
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
	return g.change(ctx, func() error { return g.stream.redis.Group(g.name).SetPaused(ctx, paused) })
}

// syncPause makes the consumers read the group's paused state immediately.
func syncPause(ctx context.Context, members []*Consumer) error {
	for _, m := range members {
		if err := m.actor.SyncPause(ctx); err != nil {
			return fmt.Errorf("runtime: group %s: a member has not checked the pause yet: %w", m.group.path(), err)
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
			return fmt.Errorf("runtime: pause: group %s: %w", m.group.path(), err)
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
	SkippedRecords, RepeatedRecords int64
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
	if err := g.restore(ctx); err != nil {
		return SeekReport{}, err
	}
	plan, err := g.move(ctx, after, true)
	if err != nil {
		return SeekReport{}, err
	}
	return g.describeSeek(ctx, plan)
}

// move moves the group in Redis, unless dryRun is set.
func (g *Group) move(ctx context.Context, after evtid.ID, dryRun bool) (redislog.SeekPlan, error) {
	archived, err := g.stream.Admin().Watermark(ctx)
	if err != nil {
		return redislog.SeekPlan{}, fmt.Errorf("runtime: seek of %s: the archive does not say how far it reaches, so nothing was moved: %w", g.path(), err)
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
	report.RepeatedRecords, repeatedErr = report.count(ctx, s, plan.Repeated)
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
	if uncounted, missing := missingTo(err); missing && span.After.Less(uncounted) {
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
		ParseDeadLetter: recordOfLetter, Rewind: s.archiver.Rewind, InProcess: s.rt.inProcess(),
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

// groups lists the stream's groups. If Redis has none, it first restores any groups from the
// archive.
func (s *Stream) groups(ctx context.Context) ([]redislog.GroupInfo, error) {
	groups, err := s.redis.Groups(ctx)
	if err != nil || len(groups) > 0 || s.positions == nil {
		return groups, err
	}
	if err := s.positions.Restore(ctx, ""); err != nil {
		return nil, err
	}
	return s.redis.Groups(ctx)
}

// restore recreates the group from the archive if Redis has lost it.
func (g *Group) restore(ctx context.Context) error {
	if g.stream.positions == nil {
		return nil
	}
	return g.stream.positions.Restore(ctx, g.name)
}

var errUnconfirmed = errors.New("no process with the archive has confirmed the change; a loss of redis undoes it until such a process has run")

// change calls apply to modify the group in Redis, and waits until the result is archived if the
// stream has an archive. apply must be idempotent, because it may be called more than once.
func (g *Group) change(ctx context.Context, apply func() error) error {
	s := g.stream
	if s.positions != nil {
		return s.positions.Change(ctx, g.name, apply)
	}
	unconfirmed, err := positions.ChangeWithoutArchive(ctx, s.redis, g.name, apply)
	if unconfirmed && err == nil {
		s.rt.cfg.Observer.Emit(notice.PositionsNotStored{Stream: s.name, Group: g.name, Err: errUnconfirmed})
	}
	return err
}

// Lag describes how far a group is behind its stream. Unlike the lag that Redis reports, it
// includes records that have been trimmed to the archive.
type Lag struct {
	// Group is the name of the group.
	Group string
	// Records is the number of records that the group still has to handle: pending records, unread
	// records that are due, and retried dead letters.
	Records int64
	// Oldest is the ID of the oldest record that is pending, or unread and due. It is zero if there
	// is none.
	Oldest evtlog.ID
	// Behind is the age of Oldest by this machine's clock, minus Delay.
	Behind time.Duration
	// Exact is false if Records and Behind are only lower bounds.
	Exact bool
	// Why explains why Exact is false.
	Why string
	// Delay is the group's [ConsumerConfig.Delay].
	Delay time.Duration
	// NotDue is the number of records whose delay has not passed. They are not included in Records.
	NotDue int64
	// NotDueMore reports that NotDue is only a lower bound.
	NotDueMore bool
	// NotDueWhy explains why NotDueMore is true.
	NotDueWhy string
	// Pending is the number of records that were fetched but not acknowledged.
	Pending int64
	// Holder is the name of the consumer that owns the oldest pending record.
	Holder string
	// Position is the ID of the newest record that the group has read.
	Position evtlog.ID
	// Lagging reports that the group's next records were trimmed from Redis and must come from the
	// archive. Paused reports that the group was paused with [Group.Pause].
	Late, Paused bool
	// Unattended reports that the group is lagging and no consumer has asked for its archived
	// records for 30 seconds. Plain Redis clients in the group receive nothing in that state,
	// because they read only the main stream.
	Unattended bool
	// MissedAfter (exclusive) and MissedTo (inclusive) delimit the unread or pending records that
	// the group skipped while only plain Redis clients consumed it. The group may have finished
	// some of them, and Records does not include them. Both IDs are zero if nothing was skipped
	// since the last [Group.Seek].
	MissedAfter, MissedTo evtlog.ID
}

// Lag reports how far the group is behind. See [Admin.Lags] for the cost and the accuracy.
func (g *Group) Lag(ctx context.Context) (Lag, error) {
	lags, err := g.stream.Admin().Lags(ctx)
	if i := slices.IndexFunc(lags, func(l Lag) bool { return l.Group == g.name }); i >= 0 {
		return lags[i], nil
	}
	if err == nil {
		err = evtlog.ErrNoGroup
	}
	return Lag{}, fmt.Errorf("runtime: lag of %s: %w", g.path(), err)
}

// Lags returns the lag of every group of the stream, sorted by group name.
//
// To limit its cost, one call counts at most 200,000 records in Redis or 10,000 in the archive for
// each group, and caches the counts for the next call. A larger lag is therefore reported as a
// lower bound, which grows with each call until it is exact. An unavailable archive also results in
// a lower bound rather than an error.
func (a Admin) Lags(ctx context.Context) ([]Lag, error) {
	s := a.stream
	// The end of the log is read first, so that records that come and go meanwhile are not counted.
	b, err := s.newBacklog(ctx)
	if err != nil {
		return nil, err
	}
	lags, err := s.pendingLags(ctx, b.info.Last)
	if err != nil {
		return nil, err
	}
	if deadline, ok := ctx.Deadline(); ok { // an unresponsive archive must not use up the time for the caller's other streams
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	b.addUnread(ctx, lags)
	for _, c := range s.rt.Consumers() {
		if c.group.stream == s && !slices.ContainsFunc(lags, func(l Lag) bool { return l.Group == c.group.name }) {
			lags = append(lags, Lag{Group: c.group.name, Why: "the group does not exist now; its members create it again where they were"})
		}
	}
	slices.SortFunc(lags, func(a, b Lag) int { return cmp.Compare(a.Group, b.Group) })
	return lags, nil
}

// pendingLags returns the lags without the unread records. last is a recent end of the live stream.
func (s *Stream) pendingLags(ctx context.Context, last evtid.ID) (lags []Lag, err error) {
	groups, err := s.groups(ctx)
	if len(groups) == 0 || err != nil {
		return nil, err
	}
	paused, err := s.redis.PausedGroups(ctx)
	if err == nil && slices.ContainsFunc(groups, func(g redislog.GroupInfo) bool { return last.Less(g.LastDelivered) }) {
		last, err = s.redis.Last(ctx)
	}
	if err != nil {
		return nil, err
	}
	retried, err := s.redis.RedriveCounts(ctx)
	if err != nil {
		return nil, err
	}
	delays, err := s.redis.Delays(ctx)
	if err != nil {
		return nil, err
	}
	unattended, err := s.unattendedGroups(ctx, groups)
	if err != nil {
		return nil, err
	}
	for _, g := range groups {
		missed, err := s.redis.Group(g.Name).Missed(ctx)
		if err != nil {
			return nil, err
		}
		lag := Lag{
			Group: g.Name, Records: retried[g.Name], Position: g.LastDelivered, Late: g.Lagging, Paused: slices.Contains(paused, g.Name),
			Unattended: unattended[g.Name], MissedAfter: missed.After, MissedTo: missed.To, Delay: delays[g.Name],
		}
		if !last.IsZero() && last.Less(lag.Position) {
			lag.Why = "the group's position is above the newest record, so it would miss the next ones; a running member of the group corrects it"
		}
		if err := s.addPending(ctx, &lag, g.Pending); err != nil {
			return nil, err
		}
		lags = append(lags, lag)
	}
	return lags, nil
}

// addPending sets Pending, Holder and Oldest for a group with n pending records.
func (s *Stream) addPending(ctx context.Context, lag *Lag, n int64) error {
	if n == 0 {
		return nil
	}
	oldest, err := s.redis.Group(lag.Group).Pending(ctx, evtid.ID{}, 1, "", 0)
	if err != nil {
		return err
	}
	if len(oldest) == 0 { // the records were acknowledged in the meantime
		return nil
	}
	lag.Pending = n
	lag.Holder, lag.Oldest = oldest[0].Consumer, oldest[0].ID
	return nil
}

// unattendedGroups returns [Lag.Unattended] for the late groups, by name.
func (s *Stream) unattendedGroups(ctx context.Context, groups []redislog.GroupInfo) (map[string]bool, error) {
	unattended := map[string]bool{}
	if !slices.ContainsFunc(groups, func(g redislog.GroupInfo) bool { return g.Lagging }) {
		return unattended, nil
	}
	late, err := s.redis.LaggingGroups(ctx)
	if err != nil {
		return nil, err
	}
	for _, g := range late {
		unattended[g.Group], err = s.redis.Unattended(ctx, g, redislog.UnattendedAfter)
		if err != nil {
			return nil, err
		}
	}
	return unattended, nil
}

// countBudget is the number of pages that one call may count for a group. A page that Redis cannot
// count has to be fetched, and costs as much as fetchCost pages.
const countBudget, fetchCost = 200, 20

var (
	errTrimmed = errors.New("they were trimmed, and this program has no archive of the stream")
	errTooMany = errors.New("there are too many for one measurement")
)

// countedPage is the count of the records with after < id <= Last.
type countedPage struct {
	after evtid.ID
	redislog.Count
}

// backlog is one measurement of the records that a stream's groups have not read. It counts them in
// pages. Records do not change, so the next measurement reuses the count of each full page that
// some group has yet to read.
type backlog struct {
	stream   *Stream
	info     redislog.StreamInfo
	restarts int64
	trimmed  evtid.ID      // records up to this ID were trimmed and cannot be counted
	pages    []countedPage // sorted by after
}

func (s *Stream) newBacklog(ctx context.Context) (b *backlog, err error) {
	b = &backlog{stream: s}
	b.info, err = s.redis.Info(ctx)
	if err == nil && s.archive == nil {
		b.trimmed, err = s.redis.Trimmed(ctx)
	}
	b.restarts = s.redis.Restarts()
	if last := s.backlog.Load(); last != nil && last.restarts == b.restarts && last.info.EntriesAdded <= b.info.EntriesAdded {
		b.pages = slices.DeleteFunc(slices.Clone(last.pages), func(p countedPage) bool {
			return s.archive == nil && p.First.Less(b.info.First)
		})
	}
	return b, err
}

// addUnread adds the unread records to each lag, and saves the counted pages for the next
// measurement.
func (b *backlog) addUnread(ctx context.Context, lags []Lag) {
	var endErr error
	end := b.info.Last
	if end.IsZero() && len(lags) > 0 {
		end, endErr = b.stream.Admin().Watermark(ctx)
	}
	slowest := evtid.Max
	for i := range lags {
		lag := &lags[i]
		n, first, err := b.countUnread(ctx, lag, end)
		if endErr != nil {
			err = endErr
		}
		if err != nil {
			lag.Why = notCounted(err)
		}
		lag.Records += lag.Pending + n
		lag.Oldest = cmp.Or(lag.Oldest, first)
		lag.Exact = lag.Why == ""
		if !lag.Oldest.IsZero() {
			lag.Behind = max(b.stream.redis.Clock().Now().Sub(lag.Oldest.Time())-lag.Delay, 0)
		}
		slowest = evtid.Earlier(slowest, lag.Position)
	}
	b.pages = b.pages[b.search(slowest):]
	b.stream.backlog.Store(b)
}

// countUnread counts a group's unread records up to end that are due, and returns the ID of the
// first. It stores the count of the records that are not due in lag.
func (b *backlog) countUnread(ctx context.Context, lag *Lag, end evtid.ID) (n int64, first evtid.ID, err error) {
	if lag.Delay == 0 {
		return b.countToEnd(ctx, lag.Position, end)
	}
	due, err := b.dueThrough(ctx, lag)
	if err != nil {
		lag.NotDueMore, lag.NotDueWhy = true, notCounted(err)
		return 0, first, err
	}
	due = evtid.Earlier(due, end)
	switch {
	case !lag.Position.Less(due):
	case lag.Position.Less(b.trimmed):
		n, first, _, _ = b.count(ctx, b.trimmed, due)
		err = errTrimmed
	default:
		n, first, _, err = b.count(ctx, lag.Position, due)
	}
	notDue, _, notDueErr := b.countToEnd(ctx, evtid.Later(lag.Position, due), end)
	lag.NotDue = notDue
	if notDueErr != nil {
		lag.NotDueMore, lag.NotDueWhy = true, notCounted(notDueErr)
	}
	return n, first, err
}

func notCounted(err error) string { return "some records are not counted: " + err.Error() }

// dueThrough returns the ID up to which the records of a delayed group are due. If Redis shows that
// the next record is not due, the result is the group's position, which avoids reading the archive.
func (b *backlog) dueThrough(ctx context.Context, lag *Lag) (evtid.ID, error) {
	next, err := b.stream.redis.Group(lag.Group).NextDue(ctx, lag.Delay)
	if err == nil && next.Wait > 0 {
		return lag.Position, nil
	}
	return b.stream.redis.DueThrough(ctx, lag.Delay)
}

// search returns the index of the first page that begins at or above after.
func (b *backlog) search(after evtid.ID) int {
	i, _ := slices.BinarySearchFunc(b.pages, after, func(p countedPage, id evtid.ID) int { return p.after.Compare(id) })
	return i
}

// countToEnd counts the records from position (exclusive) to the end of the log. After an error, n
// is a lower bound.
func (b *backlog) countToEnd(ctx context.Context, position, end evtid.ID) (n int64, first evtid.ID, err error) {
	if position.Less(b.trimmed) {
		return b.info.Length, b.info.First, errTrimmed
	}
	n, first, archived, err := b.count(ctx, position, end)
	if err != nil && position.Less(b.info.First) {
		return max(n, archived+b.info.Length), cmp.Or(first, b.info.First), err
	}
	return n, first, err
}

// count counts the records with position < ID <= end. archived is a lower bound on how many of them
// are no longer in Redis. After an error, n is a lower bound too.
func (b *backlog) count(ctx context.Context, position, end evtid.ID) (n int64, first evtid.ID, archived int64, err error) {
	budget := countBudget
	for after := position; after.Less(end); {
		i := b.search(after)
		rest := redislog.Span{After: after, To: end}
		known := i < len(b.pages) && b.pages[i].after == after
		if i < len(b.pages) && !known {
			rest.To = evtid.Earlier(end, b.pages[i].after)
		}
		var page redislog.Count
		switch {
		case known && !end.Less(b.pages[i].Last):
			page = b.pages[i].Count
		case err == nil: // after an error, only the known pages count
			page, err = b.countPage(ctx, rest, &budget)
			if page.Full && !known {
				b.pages = slices.Insert(b.pages, i, countedPage{after, page})
			}
		}
		n += page.N
		first = cmp.Or(first, page.First)
		after = cmp.Or(page.Last, rest.To)
		if after.Less(b.info.First) {
			archived = n
		}
	}
	return n, first, archived, err
}

// countPage counts the first page of a span. It fetches the page if Redis cannot count it.
func (b *backlog) countPage(ctx context.Context, span redislog.Span, budget *int) (page redislog.Count, err error) {
	if *budget <= 0 {
		return page, errTooMany
	}
	if c, err := b.stream.redis.Count(ctx, span, pageRecords, pageBytes); err == nil && c.N > 0 && span.After.Less(c.Last) {
		*budget--
		return c, nil
	}
	*budget -= fetchCost
	size := 0
	for rec, err := range b.stream.reader.Read(ctx, evtlog.Window{After: span.After, To: span.To, Limit: pageRecords}) {
		if err != nil {
			return page, err
		}
		page.N++
		page.First = cmp.Or(page.First, rec.ID)
		page.Last = rec.ID
		size += footprint(rec)
		page.Full = pageFull(int(page.N), size)
		if page.Full {
			break
		}
	}
	return page, nil
}
