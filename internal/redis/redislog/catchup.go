package redislog

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
)

// A consumer group reads the live stream until a trim removes records that it has not read. The
// group is then lagging, and reads its own catch-up stream, whose entries keep the records' IDs.
//
//  1. The trim (trim.lua) moves the group's position in the live stream above every ID. It moves
//     the group's pending entries to the catch-up stream, with their owner, idle time and delivery
//     count.
//  2. A process with access to the archive copies records into the catch-up stream ([CatchUp.Fill]),
//     slightly ahead of the group.
//  3. Once the group has read all trimmed records, it returns to the live stream ([CatchUp.Return]).
//
// Members read both streams with one command, so they do not need the archive. These invariants
// always hold:
//
//   - An entry is pending in at most one of the two streams, and only ever moves to the catch-up
//     stream.
//   - The group has read every record up to the catch-up stream's last ID, except for the entries
//     that are still in that stream.
//   - A group that is not lagging has read its whole catch-up stream.

// CatchUp lists the lagging groups of one stream, and copies archived records into catch-up streams.
// It is safe for concurrent use.
type CatchUp struct{ log *Log }

// CatchUp returns a handle for the catch-up streams of the stream's groups.
func (l *Log) CatchUp() *CatchUp { return &CatchUp{l} }

// LaggingGroup is a group whose next records have left the live stream.
type LaggingGroup struct {
	Group string
	// Read is the ID of the newest record that the group has read, and Filled is the newest ID in
	// its catch-up stream. The records after Filled and up to Trimmed must still be copied from the
	// archive.
	Read, Filled, Trimmed evtid.ID
	// Delay is the stored delay of the group. If Wait is above zero, the next record is in the catch-up
	// stream, and is due after that time.
	Delay, Wait time.Duration
	// newest is Filled as an entry ID, which may belong to a foreign entry.
	newest string
	// erasures is the value of the erasure counter when the group was listed, or "".
	erasures string
}

// LaggingGroups lists the lagging groups. It omits a group whose catch-up stream was deleted, until
// a member recreates that stream.
func (c *CatchUp) LaggingGroups(ctx context.Context) (lagging []LaggingGroup, err error) {
	err = c.log.with(ctx, "list lagging groups of", func(s *session) error {
		reply, err := s.do(command{"XINFO", "GROUPS", c.log.stream.Key()})
		if err != nil {
			return err
		}
		groups, err := groupsOf(reply)
		if err != nil {
			return err
		}
		lagging, err = c.describeLagging(s, slices.DeleteFunc(groups, func(g GroupInfo) bool { return !g.Lagging }))
		return err
	})
	if isNoKey(err) {
		return nil, nil
	}
	if err != nil {
		return lagging, err
	}
	return lagging, c.addWaits(ctx, lagging)
}

// describeLagging reads the catch-up streams of groups, in one round trip.
func (c *CatchUp) describeLagging(s *session, groups []GroupInfo) (lagging []LaggingGroup, err error) {
	if len(groups) == 0 {
		return nil, nil
	}
	cmds := []command{{"XREVRANGE", TrimMarkKey(c.log.stream), "+", "-", "COUNT", 1}, {"GET", ErasuresKey(c.log.stream)}, {"SMEMBERS", DelaysKey(c.log.stream)}, {"HGET", RemovedKey(c.log.stream), "fill_to"}}
	for _, g := range groups {
		cmds = append(cmds, command{"XINFO", "GROUPS", c.log.stream.CatchUpStream(g.Name)}, command{"XINFO", "STREAM", c.log.stream.CatchUpStream(g.Name)})
	}
	replies, err := s.pipeline(cmds...)
	if err != nil {
		return nil, err
	}
	if err := firstError(replies[0]); err != nil {
		return nil, err
	}
	trimmed, _, _, err := firstID(replies[0])
	if err != nil {
		return nil, err
	}
	if entry, ok := replies[3].([]byte); ok { // see lib/cover.lua
		fillTo, err := idAtOrBelow(string(entry))
		if err != nil {
			return nil, err
		}
		trimmed = evtid.Later(trimmed, fillTo)
	}
	erasures, _ := replies[1].([]byte)
	elements, _ := redis.Strings(replies[2], nil)
	delays := delaysOf(elements)
	for i, info := range groups {
		g := LaggingGroup{Group: info.Name, Trimmed: trimmed, Delay: delays[info.Name], erasures: string(erasures)}
		if err := g.read(replies[2*i+4], replies[2*i+5]); err != nil {
			return nil, err
		}
		if g.newest != "" {
			lagging = append(lagging, g)
		}
	}
	return lagging, nil
}

// addWaits sets [LaggingGroup.Wait]. It costs fewer commands than [Group.NextDue].
func (c *CatchUp) addWaits(ctx context.Context, lagging []LaggingGroup) error {
	for i, g := range lagging {
		if g.Delay == 0 || !g.Read.Less(g.Filled) {
			continue
		}
		err := c.log.with(ctx, "read next record of "+g.Group, func(s *session) error {
			replies, err := s.pipelineAll(command{"TIME"}, command{"XRANGE", c.log.stream.CatchUpStream(g.Group), "(" + positionOf(g.Read), "+", "COUNT", 1})
			if err != nil {
				return err
			}
			now, err := timeOf(replies[0], nil)
			if err != nil {
				return err
			}
			next, _, _, err := firstID(replies[1])
			if !next.IsZero() {
				lagging[i].Wait = max(next.Time().Add(g.Delay).Sub(now), 0)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// read sets the fields from the server's replies about the catch-up stream and its group. It sets
// nothing if one of them is missing.
func (g *LaggingGroup) read(groups, stream any) error {
	list, err := groupsOf(groups)
	if err != nil {
		return err
	}
	if _, rejected := stream.(error); rejected || len(list) == 0 {
		return nil
	}
	g.Read = list[0].LastDelivered
	g.Filled, err = topOf(stream)
	g.newest, _ = redis.String(flatMap(stream)["last-generated-id"], nil)
	return err
}

// Unattended reports whether a lagging group is stuck because no member has read its catch-up
// stream for the duration idle, although records are waiting and the group is not paused. This
// happens when all members are other programs that read only the live stream.
func (c *CatchUp) Unattended(ctx context.Context, g LaggingGroup, idle time.Duration) (bool, error) {
	if !g.Read.Less(g.Filled) || g.Wait > 0 {
		return false, nil
	}
	paused, err := c.log.Groups().Paused(ctx)
	if err != nil {
		return false, err
	}
	if slices.Contains(paused, g.Group) {
		return false, nil
	}
	var members []MemberInfo
	err = c.log.with(ctx, "XINFO CONSUMERS "+g.Group, func(s *session) error {
		replies, err := s.pipeline(command{"XINFO", "CONSUMERS", c.log.stream.CatchUpStream(g.Group), g.Group})
		if err != nil {
			return err
		}
		members, err = membersOf(nil, replies[0]) // none if the group was deleted meanwhile
		return err
	})
	if err != nil {
		return false, err
	}
	return !slices.ContainsFunc(members, func(m MemberInfo) bool { return m.Idle < idle }), nil
}

// UnattendedAfter is the usual idle time for [CatchUp.Unattended].
const UnattendedAfter = 30 * time.Second

// UnattendedError describes a group for which [CatchUp.Unattended] is true.
type UnattendedError struct {
	Stream evtlog.StreamName
	Group  string
}

// Error implements error.
func (e *UnattendedError) Error() string {
	return fmt.Sprintf("group %q of %s is lagging and no consumer reads its catch-up stream, so other Redis clients in the group receive no records, not even new ones; "+
		"run an evtlog consumer in the group, or hand the group back to the other clients (see docs/develop/consumers.md)", e.Group, e.Stream)
}

// fillStep is the number of records per transaction, which blocks Redis for about a millisecond.
const fillStep = 1000

// Fill appends archived records to a lagging group's catch-up stream. They must directly follow
// g.Filled. done is false if nothing was added, because another process filled the stream or
// records were erased since g was read.
func (c *CatchUp) Fill(ctx context.Context, g LaggingGroup, records []evtlog.Record) (done bool, err error) {
	// Prune outside of the transaction, because Redis rejects the whole transaction at its memory
	// limit.
	if err := c.log.Group(g.Group).PruneCatchUp(ctx); err != nil {
		return false, err
	}
	for part := range slices.Chunk(records, fillStep) {
		added, err := c.fill(ctx, g, part)
		if err != nil {
			return done, err
		}
		if !added {
			return done, nil
		}
		done = true
		g.newest = part[len(part)-1].ID.Entry()
	}
	return done, nil
}

// fill adds records in a transaction, which costs Redis a third less than a script. A transaction
// cannot abort halfway, so it starts with a script that checks the group. If the check fails, the
// script renames the catch-up stream, which makes each XADD NOMKSTREAM a no-op, and the last
// command renames it back.
func (c *CatchUp) fill(ctx context.Context, g LaggingGroup, records []evtlog.Record) (done bool, err error) {
	catchUp, aside := c.log.stream.CatchUpStream(g.Group), c.log.stream.CatchUpStream("")
	err = c.log.with(ctx, "fill catch-up stream of "+g.Group, func(s *session) error {
		s.send(command{"MULTI"}, eval(fillScript, append(memberKeys(c.log.stream, g.Group), aside, ErasuresKey(c.log.stream)), g.Group, g.newest, g.erasures))
		for _, rec := range records {
			s.sendCopy(catchUp, rec)
		}
		s.send(command{"RENAME", aside, catchUp}, command{"EXEC"})
		replies, err := s.receive(len(records) + 4)
		if err != nil {
			return err
		}
		if err := firstError(replies...); err != nil {
			return err
		}
		results, _ := replies[len(replies)-1].([]any)
		if len(results) != len(records)+2 {
			return protocolError("a transaction returned the wrong number of results")
		}
		if err := firstError(results[:len(results)-1]...); err != nil { // RENAME fails if nothing was moved
			return redisconn.Rejection(s.Op, s.Addr, err.Error())
		}
		done = intOr(results[0], 0) == 1
		return nil
	})
	return done, err
}

// Return moves a group that has read its whole catch-up stream back to the live stream. The caller
// asserts that the archive contains no further record up to through. done is false if the group is
// not ready, or another process has changed it.
func (c *CatchUp) Return(ctx context.Context, g LaggingGroup, through evtid.ID) (done bool, err error) {
	cmd := eval(returnScript, groupKeys(c.log.stream, g.Group), g.Group, g.newest, positionOf(through))
	return query(ctx, c.log, "end catch-up of "+g.Group, cmd, redis.Bool)
}
