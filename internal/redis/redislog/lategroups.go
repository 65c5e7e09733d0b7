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

// A consumer group reads the live stream until a trim overtakes it: then some of the
// records that it has not read are in the archive only. From then on the group reads a
// stream of its own, its late stream, whose entries have the ids of the records.
//
//   - The trim (trim.lua) sets the position of the group in the live stream above every id,
//     so that the group reads nothing from there. Pending entries move to the late stream,
//     with owner, idle time and delivery count.
//   - A process that has the archive fills the late stream (fill.lua and Fill), a bit ahead of the
//     group.
//   - Once the group has read all trimmed records, it returns to the live stream.
//
// Members read both streams with one command, and need not know from which one an entry
// comes. Three rules hold at all times:
//
//   - An entry is pending in the live stream or in the late one, never in both, and only
//     moves from the first to the second.
//   - The ids of the late stream only go up. The group has read every record up to the newest
//     id that the late stream ever had, except those that are in the late stream.
//   - If a group is not late, it has read all of its late stream.

// LaggingGroup is a group whose next records have left the live stream.
type LaggingGroup struct {
	Group string
	// Read is the newest record that the group has read, Filled the newest one of its late
	// stream. The records above Filled, up to Trimmed, have to come from the archive.
	Read, Filled, Trimmed evtid.ID
	// Delay is the stored delay of the group. If Wait is above zero, the next record is in the late
	// stream, and is due after that time.
	Delay, Wait time.Duration
	// newest is Filled as the server writes it. It may be the position of a foreign entry.
	newest string
	// erasures is the count of erasures, or "".
	erasures string
}

// LaggingGroups lists the groups that are late. It leaves out a group whose late stream was deleted
// or replaced: its next member creates that again.
func (l *Log) LaggingGroups(ctx context.Context) (late []LaggingGroup, err error) {
	err = l.with(ctx, "late groups", func(s *session) error {
		reply, err := s.do(command{"XINFO", "GROUPS", l.stream.Key()})
		if err != nil {
			return err
		}
		groups, err := groupsOf(reply)
		if err != nil {
			return err
		}
		late, err = l.describeLate(s, slices.DeleteFunc(groups, func(g GroupInfo) bool { return !g.Late }))
		return err
	})
	if isNoKey(err) {
		return nil, nil
	}
	if err != nil {
		return late, err
	}
	return late, l.addWaits(ctx, late)
}

// describeLate reads the late streams of groups, in one round trip.
func (l *Log) describeLate(s *session, groups []GroupInfo) (late []LaggingGroup, err error) {
	if len(groups) == 0 {
		return nil, nil
	}
	cmds := []command{{"XREVRANGE", l.stream.Trimmed(), "+", "-", "COUNT", 1}, {"GET", l.stream.Erasures()}, {"SMEMBERS", l.stream.Delays()}}
	for _, g := range groups {
		cmds = append(cmds, command{"XINFO", "GROUPS", l.stream.CatchUpStream(g.Name)}, command{"XINFO", "STREAM", l.stream.CatchUpStream(g.Name)})
	}
	replies, err := s.pipeline(cmds...)
	if err != nil {
		return nil, err
	}
	if err := rejection(replies[0]); err != nil {
		return nil, err
	}
	trimmed, _, _, err := firstID(replies[0])
	if err != nil {
		return nil, err
	}
	erasures, _ := replies[1].([]byte)
	elements, _ := redis.Strings(replies[2], nil)
	delays := delaysOf(elements)
	for i, info := range groups {
		g := LaggingGroup{Group: info.Name, Trimmed: trimmed, Delay: delays[info.Name], erasures: string(erasures)}
		if err := g.read(replies[2*i+3], replies[2*i+4]); err != nil {
			return nil, err
		}
		if g.newest != "" {
			late = append(late, g)
		}
	}
	return late, nil
}

// addWaits sets [LaggingGroup.Wait]. It costs fewer commands than [Log.NextDue].
func (l *Log) addWaits(ctx context.Context, late []LaggingGroup) error {
	for i, g := range late {
		if g.Delay == 0 || !g.Read.Less(g.Filled) {
			continue
		}
		err := l.with(ctx, "next record of "+g.Group, func(s *session) error {
			replies, err := s.all(command{"TIME"}, command{"XRANGE", l.stream.CatchUpStream(g.Group), "(" + positionOf(g.Read), "+", "COUNT", 1})
			if err != nil {
				return err
			}
			now, err := timeOf(replies[0], nil)
			if err != nil {
				return err
			}
			next, _, _, err := firstID(replies[1])
			if !next.IsZero() {
				late[i].Wait = max(next.Time().Add(g.Delay).Sub(now), 0)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// read sets the fields from the server's replies about the late stream and its group. It sets
// nothing if one of them is missing.
func (g *LaggingGroup) read(groups, stream any) error {
	list, err := groupsOf(groups)
	if _, rejected := stream.(error); rejected || err != nil || len(list) == 0 {
		return err
	}
	g.Read = list[0].LastDelivered
	g.Filled, err = topOf(stream)
	g.newest, _ = redis.String(flatMap(stream)["last-generated-id"], nil)
	return err
}

// Unattended reports whether a late group has due records in its late stream that no member asks for:
// the group is not paused, and no member has used that stream within idle. Members that read only the
// live stream get no record then.
func (l *Log) Unattended(ctx context.Context, g LaggingGroup, idle time.Duration) (bool, error) {
	if !g.Read.Less(g.Filled) || g.Wait > 0 {
		return false, nil
	}
	paused, err := l.PausedGroups(ctx)
	if err != nil || slices.Contains(paused, g.Group) {
		return false, err
	}
	var members []MemberInfo
	err = l.with(ctx, "XINFO CONSUMERS "+g.Group, func(s *session) error {
		replies, err := s.pipeline(command{"XINFO", "CONSUMERS", l.stream.CatchUpStream(g.Group), g.Group})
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

// UnattendedAfter is the usual idle time for [Log.Unattended].
const UnattendedAfter = 30 * time.Second

// UnattendedError describes a group for which [Log.Unattended] is true.
type UnattendedError struct {
	Stream evtlog.StreamName
	Group  string
}

// Error implements error.
func (e *UnattendedError) Error() string {
	return fmt.Sprintf("the group %q of %s is late, and no member reads its late stream; members that read only the live stream get no records, not even new ones; "+
		"run an evtlog consumer in the group, or give the group back to other programs as docs/consumers.md describes", e.Group, e.Stream)
}

// fillStep is how many records one transaction adds: it keeps the server for a millisecond.
const fillStep = 1000

// Fill adds the records that follow the newest one of the late stream, oldest first. done is
// false if nothing changed, because another process was faster, or records were erased since g was read.
func (l *Log) Fill(ctx context.Context, g LaggingGroup, records []evtlog.Record) (done bool, err error) {
	// This is no part of the transaction, because the server rejects that at its memory limit.
	if err := l.PruneCatchUp(ctx, g.Group); err != nil {
		return false, err
	}
	for part := range slices.Chunk(records, fillStep) {
		added, err := l.fill(ctx, g, part)
		if err != nil || !added {
			return done, err
		}
		done = true
		g.newest = part[len(part)-1].ID.Entry()
	}
	return done, nil
}

// fill adds records in one transaction, because commands of their own cost the server a third
// less than a script that adds them. The transaction begins with the script that checks the
// group. If the check fails, the script moves the late stream away until the last command, so
// the others add nothing.
func (l *Log) fill(ctx context.Context, g LaggingGroup, records []evtlog.Record) (done bool, err error) {
	late, aside := l.stream.CatchUpStream(g.Group), l.stream.CatchUpStream("")
	err = l.with(ctx, "fill "+g.Group, func(s *session) error {
		s.send(command{"MULTI"}, eval(fillScript, append(l.groupKeys(g.Group), aside, l.stream.Erasures()), g.Group, g.newest, g.erasures))
		for _, rec := range records {
			s.sendRecord([]string{"XADD", late, "NOMKSTREAM"}, rec.ID, rec.Fields)
		}
		s.send(command{"RENAME", aside, late}, command{"EXEC"})
		replies, err := s.receive(len(records) + 4)
		if err != nil {
			return err
		}
		if err := rejection(replies...); err != nil {
			return err
		}
		results, _ := replies[len(replies)-1].([]any)
		if len(results) != len(records)+2 {
			return protocolError("a transaction has not one result for each command")
		}
		if err := rejection(results[:len(results)-1]...); err != nil { // RENAME fails if nothing was moved
			return redisconn.Rejection(s.Op, s.Addr, err.Error())
		}
		done = intOr(results[0], 0) == 1
		return nil
	})
	return done, err
}

// Return lets a group return to the live stream that has read all of its late one. The archive
// has no more records up to through. done is false if nothing changed: it is too early, or
// another process was faster.
func (l *Log) Return(ctx context.Context, g LaggingGroup, through evtid.ID) (done bool, err error) {
	cmd := eval(fillScript, l.groupKeys(g.Group), g.Group, g.newest, positionOf(through))
	return query(ctx, l, "return "+g.Group, cmd, redis.Bool)
}
