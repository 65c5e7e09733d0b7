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

// Group is a consumer group of a stream. Its members, in any number of processes, share the
// records. The methods act on the group in Redis, and so on all of its members. Except for Consume,
// Resume, DeadLetters and Drop, they return [evtlog.ErrNoGroup] if the group does not exist.
//
// With an archive, the group survives the loss of Redis. Pause, Resume, Seek, Retry, DeadLetterNow and
// Delete return once the archive has their change. If it is away, their error says whether Redis has the change; the
// archive then gets it later. A process without the archive may report [notice.PositionsNotStored] instead.
type Group struct {
	stream *Stream
	name   string
}

// Group returns the handle of a group. It sends no command: [Group.Consume] creates the group.
func (s *Stream) Group(name string) *Group { return &Group{stream: s, name: name} }

// Name returns the name of the group.
func (g *Group) Name() string { return g.name }

// Stream returns the stream of the group.
func (g *Group) Stream() *Stream { return g.stream }

// path names the group among those of all streams.
func (g *Group) path() string { return string(g.stream.name) + "/" + g.name }

// consumers returns the members in this runtime.
func (g *Group) consumers() []*Consumer {
	return slices.DeleteFunc(g.stream.rt.Consumers(), func(c *Consumer) bool { return c.group.name != g.name || c.group.stream != g.stream })
}

// Member is a member of a group as Redis knows it.
type Member struct {
	Name string
	// Pending counts the records that were delivered to it and are not acknowledged.
	Pending int64
	// Idle is the time since its last command, or -1 if that is unknown.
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

// members asks Redis. If Redis lacks the group, it first restores the group from the archive.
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

// RemoveMember removes a stopped member, gives its pending records to the member successor, and
// returns their number. It fails if the member has worked on one of them within minIdle.
func (g *Group) RemoveMember(ctx context.Context, member, successor string, minIdle time.Duration) (int64, error) {
	return g.stream.redis.Group(g.name).RemoveMember(ctx, member, successor, minIdle)
}

// Delete stops the group's consumers in this runtime, and removes the group with its position, its
// pending and retried records and its pause. Stop the members in other processes first, because they create
// the group again.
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

// Pause pauses the group in all processes until [Group.Resume], also across their restarts: the
// members finish the running handler calls and read nothing more. Pause returns once the members in
// this runtime have stopped. The others follow within about a second. If ctx ends during that wait,
// the group stays paused. A paused consumer is [notice.Degraded] with [evtlog.ErrPaused].
func (g *Group) Pause(ctx context.Context) error {
	if err := g.setPaused(ctx, true); err != nil {
		return err
	}
	return awaitPaused(ctx, g.consumers())
}

// Resume ends a pause. Members of a group that is being moved continue after the move.
func (g *Group) Resume(ctx context.Context) error {
	if err := g.setPaused(ctx, false); err != nil {
		return err
	}
	return syncPause(ctx, g.consumers())
}

func (g *Group) setPaused(ctx context.Context, paused bool) error {
	return g.change(ctx, func() error { return g.stream.redis.Group(g.name).SetPaused(ctx, paused) })
}

// syncPause has the members check the pause now.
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

// SeekReport describes the effects of moving a group.
type SeekReport struct {
	// From is the group's position before the move, Target that after it.
	From, Target evtlog.ID
	// Pending counts the unacknowledged records, which the group forgets.
	Pending int64
	// SkippedRecords counts the records that the group had not read and will never get,
	// RepeatedRecords those that it had read and will get again.
	SkippedRecords, RepeatedRecords int64
	// Exact is false if the counts leave out records that were trimmed, and there is no
	// archive to count them in.
	Exact bool
	// Done is false for [Group.PlanSeek].
	Done bool
}

// Seek moves the group: its next record is the first one above after. The zero ID is the head of
// the log, and an id above the newest record is its end. For an instant, take the field After of
// [evtlog.Since]. The group forgets its pending records, and the range that it has missed (see [Lag]).
//
// Members in this runtime wait meanwhile. If other processes have members, pause the group first: an
// acknowledgement that was sent before the move counts after it, too.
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

// count counts the records of a span. If some are gone or out of reach, it continues behind them
// and sets Exact to false.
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

// newPositions returns the keeper of the positions of a stream with an archive.
func (s *Stream) newPositions() *positions.Keeper {
	return positions.New(positions.Config{
		Stream: s.name, Archive: s.archive, Log: s.redis, Dead: s.rt.client.Log(s.name.Dead()),
		ParseDeadLetter: recordOfLetter, Rewind: s.archiver.Rewind, InProcess: s.rt.inProcess(),
		Activity: &s.activity, Observer: s.rt.cfg.Observer,
	})
}

// recordOfLetter leaves the record its last attempt, so that a new letter gets the handler's reason.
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

// groups lists the groups. If Redis has none, they may be in the archive.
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

// restore puts the group back if Redis has lost it.
func (g *Group) restore(ctx context.Context) error {
	if g.stream.positions == nil {
		return nil
	}
	return g.stream.positions.Restore(ctx, g.name)
}

var errUnconfirmed = errors.New("no process with the archive has confirmed the change; a loss of redis undoes it until such a process has run")

// change calls apply, which alters the group in Redis and is safe to repeat. If the stream is
// archived, it returns once the archive has the result.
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

// Lag says how far a group is behind, archived records included. The lag that Redis reports is not
// used, because it is wrong after trims.
type Lag struct {
	Group string
	// Records counts the records that the group has not acknowledged: the pending ones, those
	// that are due and unread, and those of retried dead letters.
	Records int64
	// Oldest is the oldest of the pending and the due records, and Behind its age by this machine's
	// clock, less Delay. Both are zero if none exists.
	Oldest evtlog.ID
	Behind time.Duration
	// Exact is false if Records and Behind are lower bounds. Then Why has the reason.
	Exact bool
	Why   string
	// Delay is the group's [ConsumerConfig.Delay]. NotDue counts the records that wait for it; they
	// are no part of Records. NotDue is a lower bound if NotDueMore is true. Then NotDueWhy has the reason.
	Delay      time.Duration
	NotDue     int64
	NotDueMore bool
	NotDueWhy  string
	// Pending counts the records that are delivered and not acknowledged. Holder is the member that
	// has the oldest of them.
	Pending int64
	Holder  string
	// Position is the newest record that the group has read.
	Position evtlog.ID
	// Late is true if the next records of the group have left Redis, Paused after [Group.Pause].
	Late, Paused bool
	// Unattended is true if the group is late, and for 30 seconds no member has asked for the records
	// that wait for it. Members of other programs that read only the live stream get no record then.
	Unattended bool
	// MissedAfter and MissedTo enclose the records that the group has skipped, unread or pending, while
	// only other programs used it: MissedAfter < id <= MissedTo. The group may have finished some of
	// them. Records does not count them. Both are zero if it has skipped none since its last [Group.Seek].
	MissedAfter, MissedTo evtlog.ID
}

// Lag returns the group's element of [Admin.Lags].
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

// Lags returns the lag of each group of the stream, sorted by name. Redis counts its records without
// sending them, and the stream remembers the counts. For each group, one call counts up to 200,000
// more records in Redis, or 10,000 in the archive. A larger lag is a lower bound, which grows with
// each call until it is exact. A failure of the archive gives a lower bound too, and no error.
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
	if deadline, ok := ctx.Deadline(); ok { // a silent archive must leave time for the caller's other streams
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

// addPending sets the fields of lag about the n pending records of its group.
func (s *Stream) addPending(ctx context.Context, lag *Lag, n int64) error {
	if n == 0 {
		return nil
	}
	oldest, err := s.redis.Group(lag.Group).Pending(ctx, evtid.ID{}, 1, "", 0)
	if err != nil || len(oldest) == 0 { // they were acknowledged meanwhile
		return err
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

// A backlog counts the records that groups have not read, page by page. Records do not change, so
// the count of a full page is kept for as long as a group is behind it.

// countBudget is the number of pages that one call counts for a group. A page that has to be
// fetched costs fetchCost of them.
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

// backlog is one measurement of a stream. It takes over the pages of the one before.
type backlog struct {
	stream   *Stream
	info     redislog.StreamInfo
	restarts int64
	trimmed  evtid.ID      // records up to it are out of reach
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

// addUnread completes the lags, and leaves the pages for the next measurement.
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

// countUnread counts the due records up to end that a group has not read. It sets the fields of lag
// about the others.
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

// dueThrough returns an id that divides the due records of a delayed group from the others. That is the
// group's position if Redis shows that the next record is not due, so that the archive is not needed.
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

// countToEnd counts the records above position. end is that of the log. With an error, n is a lower
// bound, which includes all live records.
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

// count counts the records with position < id <= end. At least archived of them have left Redis. With
// an error, n is a lower bound.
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
