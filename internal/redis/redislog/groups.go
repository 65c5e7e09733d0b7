package redislog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// laggingPosition is a lagging group's position in the live stream. It is above every ID, so that
// the group receives nothing from that stream.
const laggingPosition = "9223372036854775807-0"

// Groups contains the operations on all consumer groups of one stream. [Group] manages a single group.
// It is safe for concurrent use.
type Groups struct{ log *Log }

// Groups returns a handle for all groups of the stream.
func (l *Log) Groups() *Groups { return &Groups{l} }

// Group is a handle for one consumer group of a stream. It is safe for concurrent use.
type Group struct {
	log  *Log
	name string
}

// Group returns a handle for the named group, without contacting Redis. The group need not exist.
func (l *Log) Group(name string) *Group { return &Group{log: l, name: name} }

// GroupInfo describes a consumer group.
type GroupInfo struct {
	Name string
	// Consumers counts the members that have ever read. Pending counts the unacknowledged entries
	// in both the live stream and the catch-up stream.
	Consumers, Pending int64
	// LastDelivered is the group's position, which is the newest ID that was delivered to it. The
	// ID of a foreign entry is rounded down to a record ID.
	LastDelivered evtid.ID
	// Lagging is true if the group's next records were trimmed from the live stream, so that it
	// reads them from its catch-up stream.
	Lagging bool
	// HasCatchUp is true if the group has a catch-up stream, which an evtlog consumer creates. A
	// group without one skips the records that are trimmed before it reads them.
	HasCatchUp bool
}

// List lists the groups of the stream, none if the stream does not exist.
func (gs *Groups) List(ctx context.Context) (groups []GroupInfo, err error) {
	err = gs.log.with(ctx, "XINFO GROUPS", func(s *session) error {
		reply, err := s.do(command{"XINFO", "GROUPS", gs.log.stream.Key()})
		if err != nil {
			return err
		}
		groups, err = groupsOf(reply)
		if err != nil {
			return err
		}
		if len(groups) == 0 {
			return nil
		}
		cmds := make([]command, len(groups))
		for i, g := range groups {
			cmds[i] = command{"XINFO", "GROUPS", gs.log.stream.CatchUpStream(g.Name)}
		}
		replies, err := s.pipeline(append(cmds, command{"XREVRANGE", TrimMarkKey(gs.log.stream), "+", "-", "COUNT", 1})...)
		if err != nil {
			return err
		}
		trimmed, _, _, _ := firstID(replies[len(groups)]) // without the mark, a position is too low at worst
		for i, reply := range replies[:len(groups)] {
			if catchUp, err := groupsOf(reply); err == nil && len(catchUp) > 0 {
				groups[i] = groups[i].join(catchUp[0], trimmed)
			}
		}
		return nil
	})
	if isNoKey(err) {
		return nil, nil
	}
	return groups, err
}

// LiveInfo describes the group in the live stream only, which takes one command. It returns
// [evtlog.ErrNoGroup] if the group does not exist.
func (g *Group) LiveInfo(ctx context.Context) (GroupInfo, error) {
	return g.infoIn(ctx, g.log.stream.Key())
}

// CatchUpInfo is like [Group.LiveInfo] for the group's catch-up stream.
func (g *Group) CatchUpInfo(ctx context.Context) (GroupInfo, error) {
	return g.infoIn(ctx, g.log.stream.CatchUpStream(g.name))
}

func (g *Group) infoIn(ctx context.Context, key string) (GroupInfo, error) {
	groups, err := query(ctx, g.log, "XINFO GROUPS", command{"XINFO", "GROUPS", key}, func(reply any, _ error) ([]GroupInfo, error) {
		return groupsOf(reply)
	})
	if err != nil && !isNoKey(err) {
		return GroupInfo{}, err
	}
	return g.log.Groups().find(groups, g.name)
}

// join adds the group's state in its catch-up stream. If a stream without an archive was deleted,
// the position in the live stream is 0, and only the catch-up stream shows how far the group has read.
func (g GroupInfo) join(catchUp GroupInfo, trimmed evtid.ID) GroupInfo {
	g.LastDelivered = evtid.Later(g.LastDelivered, evtid.Earlier(catchUp.LastDelivered, trimmed))
	g.HasCatchUp = true
	g.Pending += catchUp.Pending
	if g.Lagging {
		g.LastDelivered = catchUp.LastDelivered
	}
	return g
}

func groupsOf(reply any) ([]GroupInfo, error) {
	list, _ := reply.([]any)
	groups := make([]GroupInfo, 0, len(list))
	for _, item := range list {
		m := flatMap(item)
		name, nameErr := redis.String(m["name"], nil)
		position, positionErr := redis.String(m["last-delivered-id"], nil)
		if errors.Join(nameErr, positionErr) != nil {
			return nil, protocolError("a group has no name or no position")
		}
		if name == MarkerGroup {
			continue
		}
		id, err := idAtOrBelow(position)
		if err != nil {
			return nil, err
		}
		groups = append(groups, GroupInfo{
			Name: name, Consumers: intOr(m["consumers"], 0), Pending: intOr(m["pending"], 0),
			LastDelivered: id, Lagging: position == laggingPosition,
		})
	}
	return groups, nil
}

// Info describes the group. It returns [evtlog.ErrNoGroup] if the group does not exist.
func (g *Group) Info(ctx context.Context) (GroupInfo, error) {
	groups, err := g.log.Groups().List(ctx)
	if err != nil {
		return GroupInfo{}, err
	}
	return g.log.Groups().find(groups, g.name)
}

func (gs *Groups) find(groups []GroupInfo, group string) (GroupInfo, error) {
	for _, g := range groups {
		if g.Name == group {
			return g, nil
		}
	}
	return GroupInfo{}, gs.notFound(group)
}

func (gs *Groups) notFound(group string) error {
	return redisconn.Rejection(gs.log.op("find group "+group), gs.log.client.Addr(), "NOGROUP no such consumer group "+group)
}

// StartAt is the position at which a new group starts. Create it with [Oldest], [Newest] or
// [AfterID]; the zero value is invalid.
type StartAt struct{ position, delivered string }

// Oldest starts with the first record of the log, archived ones included.
func Oldest() StartAt { return StartAt{"0-0", "0-0"} }

// Newest starts after the newest record at the moment of the creation.
func Newest() StartAt { return StartAt{"$", "0-0"} }

// AfterID starts with the first record above id, and is used to recreate a group that has
// disappeared. delivered is any record that the group had received, or the zero ID. If that record
// is no longer in the stream, the stream was recreated too, and the group starts at its beginning.
func AfterID(id, delivered evtid.ID) StartAt { return StartAt{positionOf(id), positionOf(delivered)} }

// positionOf returns the entry ID of id, or "0-0" for the zero ID.
func positionOf(id evtid.ID) string {
	if id.IsZero() {
		return "0-0"
	}
	return id.Entry()
}

// Create creates the group and its catch-up stream, and also the live stream if necessary. If the
// group already exists, it keeps its position and created is false. Create returns
// [evtlog.ErrRecovering] if the stream needs recovery.
func (g *Group) Create(ctx context.Context, at StartAt) (created bool, err error) {
	if err := keyspace.CheckGroup(g.name); err != nil {
		return false, err
	}
	if at == (StartAt{}) {
		return false, badArgument("Create", "start", "must be Oldest, Newest or AfterID")
	}
	cmd := g.log.evalReady(placeScript, placeKeys(g.log.stream, g.name), g.name, at.position, "create", at.delivered)
	return query(ctx, g.log, "create group "+g.name, cmd, redis.Bool)
}

// GroupState is the result of [Group.Check].
type GroupState struct {
	// Epoch is the epoch in which the group was checked, or "" if the stream has none.
	Epoch string
	// Finished is an ID up to which the group has finished all records of the stream.
	Finished evtid.ID
	// Archived is the published watermark. If Redis loses newer records, the group may still
	// receive them from the archive.
	Archived evtid.ID
	// BeganNew is the newest record when the group was created, if it was created with [Newest].
	BeganNew evtid.ID
	// Lagging is true if the group reads its catch-up stream.
	Lagging bool
	// Pending is true if the group has pending entries.
	Pending bool
	// Moved is true if Check moved the group back, from the position From to the position To.
	Moved    bool
	From, To evtid.ID
}

// Check reports how far the group has finished its records, and repairs a position that is beyond
// the end of the stream. Such a position arises when the stream is deleted and recreated, and would
// make the group miss new records.
//
// last is an ID up to which the group is known to have read. If it is zero, a repair may cause
// redeliveries. Check returns [evtlog.ErrNoGroup] if the group does not exist, and
// [evtlog.ErrRecovering] if the stream needs recovery.
func (g *Group) Check(ctx context.Context, last evtid.ID) (state GroupState, err error) {
	archived, err := g.log.PublishedWatermark(ctx) // read first, so that it is not newer than the group's state
	if err != nil {
		return state, err
	}
	cmd := g.log.evalReady(checkScript, append(groupKeys(g.log.stream, g.name), GroupStartKey(g.log.stream, g.name)), g.name, positionOf(last))
	err = g.log.exec(ctx, "check group "+g.name, cmd, func(reply any) error {
		ids, err := stringsOf(reply)
		if err != nil {
			return err
		}
		if len(ids) < 5 {
			return g.log.Groups().notFound(g.name)
		}
		state, err = groupState(ids[1:])
		state.Epoch, state.Archived = ids[0], archived
		return err
	})
	return state, err
}

// groupState decodes the reply of check.lua after the epoch.
func groupState(ids []string) (g GroupState, err error) {
	const read, oldestPending, began, lagging, movedFrom = 0, 1, 2, 3, 4
	at := make([]evtid.ID, movedFrom+1)
	for i, id := range ids {
		if id == "" || i == lagging {
			continue
		}
		at[i], err = idAtOrBelow(id)
		if err != nil {
			return g, err
		}
	}
	g = GroupState{
		Finished: at[read], BeganNew: at[began], Lagging: ids[lagging] != "", Pending: ids[oldestPending] != "",
		Moved: len(ids) > movedFrom, From: at[movedFrom], To: at[read],
	}
	if g.Pending {
		g.Finished = evtid.Earlier(at[read], at[oldestPending].Prev())
	}
	return g, nil
}

// AckIn acknowledges a record, and reports whether it was pending. If in.Epoch has ended, AckIn
// changes nothing and returns [evtlog.ErrRecovering].
func (g *Group) AckIn(ctx context.Context, in State, id evtid.ID) (pending bool, err error) {
	cmd := g.log.evalIn(in, ackScript, memberKeys(g.log.stream, g.name), g.name, id.Entry())
	return query(ctx, g.log, "acknowledge in group "+g.name, cmd, redis.Bool)
}

// MemberInfo describes a member of a group.
type MemberInfo struct {
	Name string
	// Pending counts the entries delivered to it and not acknowledged.
	Pending int64
	// Idle is the time since it last asked for anything, -1 if unknown.
	Idle time.Duration
}

// Members lists the members of the group. If the group does not exist, the error is
// [evtlog.ErrNoGroup].
func (g *Group) Members(ctx context.Context) (members []MemberInfo, err error) {
	err = g.log.with(ctx, "XINFO CONSUMERS "+g.name, func(s *session) error {
		replies, err := s.pipeline(command{"XINFO", "CONSUMERS", g.log.stream.Key(), g.name}, command{"XINFO", "CONSUMERS", g.log.stream.CatchUpStream(g.name), g.name})
		if err != nil {
			return err
		}
		if err := firstError(replies[0]); err != nil {
			return err
		}
		members, err = membersOf(nil, replies[0])
		if err != nil {
			return err
		}
		members, err = membersOf(members, replies[1])
		return err
	})
	return members, noGroup(err)
}

// membersOf adds the reply of XINFO CONSUMERS for one of the two streams.
func membersOf(members []MemberInfo, reply any) ([]MemberInfo, error) {
	list, _ := reply.([]any)
	for _, item := range list {
		info := flatMap(item)
		name, err := redis.String(info["name"], nil)
		if err != nil {
			return nil, protocolError("a consumer has no name")
		}
		m := MemberInfo{Name: name, Pending: intOr(info["pending"], 0), Idle: -1}
		if ms := intOr(info["idle"], -1); ms >= 0 {
			m.Idle = time.Duration(ms) * time.Millisecond
		}
		members = addMember(members, m)
	}
	return members, nil
}

func addMember(members []MemberInfo, m MemberInfo) []MemberInfo {
	for i := range members {
		if known := &members[i]; known.Name == m.Name {
			known.Pending += m.Pending
			if m.Idle >= 0 && (known.Idle < 0 || m.Idle < known.Idle) {
				known.Idle = m.Idle
			}
			return members
		}
	}
	return append(members, m)
}

// noGroup turns "no such key" into [evtlog.ErrNoGroup]: a stream that does not exist has no
// groups.
func noGroup(err error) error {
	var server *ServerError
	if !isNoKey(err) || !errors.As(err, &server) {
		return err
	}
	return redisconn.Rejection(server.Op, server.Addr, "NOGROUP the stream does not exist")
}

// MemberBusyError is returned when a member cannot be removed because it still has pending entries.
// Stop the member, and name a successor to take over the entries.
type MemberBusyError struct {
	Stream        evtlog.StreamName
	Group, Member string
}

// Error implements error.
func (e *MemberBusyError) Error() string {
	return fmt.Sprintf("consumer %s of group %s on %s still has pending records; stop the consumer or let another consumer claim the records, and try again", e.Member, e.Group, e.Stream)
}

// RemoveMember removes a member from the group. Its pending entries that have been idle for minIdle
// are transferred to successor, and keep their idle time. moved counts them, even after an error.
//
// The error is a [*MemberBusyError] if pending entries remain, or [evtlog.ErrNoGroup]. Removing a
// member that does not exist succeeds.
func (g *Group) RemoveMember(ctx context.Context, member, successor string, minIdle time.Duration) (moved int64, err error) {
	if err := checkGroupMember(g.name, member); err != nil {
		return 0, err
	}
	if successor != "" {
		if err := keyspace.CheckMember(successor); err != nil {
			return 0, err
		}
	}
	if successor == member {
		return 0, badArgument("RemoveMember", "successor", "must differ from the consumer that is being removed")
	}
	cmd := eval(removeMemberScript, memberKeys(g.log.stream, g.name), g.name, member, successor, millis(minIdle))
	for again := true; again; {
		err := g.log.exec(ctx, "remove consumer "+g.name+"/"+member, cmd, func(reply any) error {
			parts, err := redis.Int64s(reply, nil)
			if err != nil {
				return protocolError("malformed reply from the script that removes a consumer")
			}
			if len(parts) != 3 {
				return protocolError("malformed reply from the script that removes a consumer")
			}
			moved += parts[0]
			again = parts[1] == 1
			if parts[2] > 0 && !again {
				return &MemberBusyError{Stream: g.log.stream, Group: g.name, Member: member}
			}
			return nil
		})
		if err != nil {
			return moved, noGroup(err)
		}
	}
	return moved, nil
}

func checkGroupMember(group, member string) error {
	if err := keyspace.CheckGroup(group); err != nil {
		return err
	}
	return keyspace.CheckMember(member)
}

// SetPaused pauses or resumes the group in all processes, which notice the change within about a
// second. Pausing a group that does not exist returns [evtlog.ErrNoGroup].
func (g *Group) SetPaused(ctx context.Context, paused bool) error {
	if err := keyspace.CheckGroup(g.name); err != nil {
		return err
	}
	if !paused {
		return g.log.exec(ctx, "SREM", command{"SREM", PausedKey(g.log.stream), g.name}, nil)
	}
	if _, err := g.Members(ctx); err != nil {
		return err
	}
	return g.log.exec(ctx, "pause "+g.name, eval(pauseScript, []string{PausedKey(g.log.stream)}, g.name), nil)
}

// Paused returns the groups that SetPaused has paused.
func (gs *Groups) Paused(ctx context.Context) (groups []string, err error) {
	return query(ctx, gs.log, "SMEMBERS", command{"SMEMBERS", PausedKey(gs.log.stream)}, redis.Strings)
}

// SeekPlan describes the effects of [Group.Seek].
type SeekPlan struct {
	Group string
	// From and Target are the group's positions before and after the move. The group continues with
	// the first record after Target.
	From, Target evtid.ID
	// Skipped is the range of unread records that the group will never receive. Repeated is the
	// range that will be redelivered. At least one of the two is empty.
	Skipped, Repeated Span
	// Pending is the number of unacknowledged entries. The move clears the pending list, so only
	// the entries after Target are redelivered.
	Pending int64
}

// Seek moves the group so that its next record is the first one above target, and returns the
// effects. The zero ID selects the oldest record, and a target beyond the end selects the end.
// archived is the archive's watermark, or zero without an archive. With dryRun, nothing changes.
//
// Pause the group's members first, because an acknowledgement that is in flight would also apply
// after the move. Seek returns [evtlog.ErrNoGroup] if the group does not exist.
func (g *Group) Seek(ctx context.Context, target, archived evtid.ID, dryRun bool) (plan SeekPlan, err error) {
	if err := keyspace.CheckGroup(g.name); err != nil {
		return SeekPlan{}, err
	}
	info, err := g.Info(ctx)
	if err != nil {
		return SeekPlan{}, err
	}
	if g.log.stream.Adopted() && !info.HasCatchUp { // the move would give it a catch-up stream, and trims would stop waiting
		return SeekPlan{}, badArgument("Seek", "group", "only other Redis clients use "+g.name+"; move it with XGROUP SETID")
	}
	top, err := g.log.end(ctx)
	if err != nil {
		return SeekPlan{}, err
	}
	target = evtid.Earlier(target, evtid.Later(top, archived))
	plan = SeekPlan{
		Group: g.name, From: info.LastDelivered, Target: target, Pending: info.Pending,
		Skipped: Span{After: info.LastDelivered, To: target}, Repeated: Span{After: target, To: info.LastDelivered},
	}
	if dryRun {
		return plan, nil
	}
	if err := g.log.exec(ctx, "seek "+g.name, g.log.evalReady(placeScript, placeKeys(g.log.stream, g.name), g.name, positionOf(target), "move", ""), nil); err != nil {
		return plan, err
	}
	_ = g.PruneFailures(ctx) // best effort, because the members also prune
	return plan, nil
}

// SeekBack moves the group back to target if it has read beyond target. It changes nothing and
// returns false if the group does not exist, or if the move would discard a pending entry at or
// below target.
func (g *Group) SeekBack(ctx context.Context, target evtid.ID) (ok bool, err error) {
	if err := keyspace.CheckGroup(g.name); err != nil {
		return false, err
	}
	cmd := g.log.evalReady(placeScript, placeKeys(g.log.stream, g.name), g.name, positionOf(target), "back", "")
	return query(ctx, g.log, "seek back "+g.name, cmd, redis.Bool)
}

// end returns the newest ID that the stream ever had, even if the stream was deleted after
// a trim.
func (l *Log) end(ctx context.Context) (end evtid.ID, err error) {
	err = l.with(ctx, "read newest ID of", func(s *session) error {
		replies, err := s.pipelineAll(command{"XINFO", "STREAM", l.stream.Key()}, command{"XREVRANGE", TrimMarkKey(l.stream), "+", "-", "COUNT", 1})
		if err != nil {
			return err
		}
		top, topErr := topOf(replies[0])
		trimmed, _, _, trimmedErr := firstID(replies[1])
		end = evtid.Later(top, trimmed)
		return errors.Join(topErr, trimmedErr)
	})
	return end, err
}
