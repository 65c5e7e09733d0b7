package redislog

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// A delayed group reads a record once it is due: the time of its id is at least the delay ago, by the
// server's clock. Until then the record is unread, so trims and late streams treat it like any other.
//
// The delays of a stream are elements of a set, so that the SUNION of [Log.Signals] returns them too.

// delayInfix stands between the group and the milliseconds in such an element. delays.lua has it too.
const delayInfix = ":delay:"

// maxWait limits the time until an entry is due. Another program can write an id of the far future.
const maxWait = 100 * 365 * 24 * time.Hour

// delaysOf returns the delays among the elements of sets, by group.
func delaysOf(elements []string) map[string]time.Duration {
	delays := map[string]time.Duration{}
	for _, element := range elements {
		group, text, _ := strings.Cut(element, delayInfix)
		if ms, err := strconv.ParseInt(text, 10, 64); err == nil {
			delays[group] = time.Duration(ms) * time.Millisecond
		}
	}
	return delays
}

// Delays returns the stored delay of each group that has one. It is zero for a group whose delay was ended.
func (l *Log) Delays(ctx context.Context) (map[string]time.Duration, error) {
	elements, err := query(ctx, l, "SMEMBERS", command{"SMEMBERS", l.stream.Delays()}, redis.Strings)
	return delaysOf(elements), err
}

// SetDelay stores the delay of a group, in whole milliseconds, and reports whether that was a change.
// Without replace, a stored delay stays. The group need not exist yet.
func (l *Log) SetDelay(ctx context.Context, group string, delay time.Duration, replace bool) (changed bool, err error) {
	if err := keyspace.CheckGroup(group); err != nil {
		return false, err
	}
	cmd := eval(setDelayScript, []string{l.stream.Delays()}, group, delay.Milliseconds(), replace)
	return query(ctx, l, "set the delay of "+group, cmd, redis.Bool)
}

// NextDue describes the next unread entry of a delayed group.
type NextDue struct {
	// Exists is true if Redis has such an entry. It is due after Wait, which is zero if it is due now.
	Exists bool
	Wait   time.Duration
	// live and late are the group's positions in its two streams.
	live, late string
}

// Late reports whether the group reads its late stream.
func (n NextDue) Late() bool { return n.live == positionWhileLate }

// AwaitsFill reports whether the group has read its late stream, and may have older records in the
// archive than in the live stream.
func (n NextDue) AwaitsFill() bool { return n.Late() && !n.Exists }

// NextDue returns the next unread entry of a group with this delay. Without such a group the error is
// [evtlog.ErrNoGroup].
func (l *Log) NextDue(ctx context.Context, group string, delay time.Duration) (next NextDue, err error) {
	err = l.with(ctx, "next due record of "+group, func(s *session) error {
		s.send(eval(dueScript, l.memberKeys(group), group, "", millis(delay), 0))
		if err := s.Flush(); err != nil {
			return err
		}
		return s.Scan(func(in *redisconn.Scanner) { _, next = scanDue(in, nil, "") })
	})
	return next, err
}

// scanDue scans the reply of due.lua, and appends its entries to dst. late is the key of the late stream.
func scanDue(in *redisconn.Scanner, dst []Entry, late string) (entries []Entry, next NextDue) {
	if in.Length('*') != 4 {
		in.Fail("the reply about due entries does not have four parts")
	}
	entries = scanStreams(in, dst, late)
	wait := string(takeText(in, in.Length('$')))
	next.live = string(takeText(in, in.Length('$')))
	next.late = string(takeText(in, in.Length('$')))
	if wait == "" {
		return entries, next
	}
	ms, err := strconv.ParseFloat(wait, 64)
	if err != nil {
		in.Fail("the time until an entry is due is no number")
	}
	next.Exists = true
	next.Wait = time.Duration(min(ms, float64(maxWait.Milliseconds()))) * time.Millisecond
	return entries, next
}

// ReadDue is [GroupReader.ReadNew] for a delayed group. It reads only entries that are due, and never
// waits. No read may be outstanding.
func (g *GroupReader) ReadDue(count int, delay time.Duration) (entries []Entry, next NextDue, err error) {
	if err := g.sendRead(eval(dueScript, []string{g.live, g.late}, g.group, g.consumer, millis(delay), count), 0); err != nil {
		return nil, next, err
	}
	entries, err = g.receive(func(in *redisconn.Scanner) { g.entries, next = scanDue(in, g.entries[:0], g.late) })
	return entries, next, err
}

// AwaitEntry waits as long as block for an entry above the positions of next, and reports whether one
// exists. The entry stays unread. No read may be outstanding.
func (g *GroupReader) AwaitEntry(next NextDue, block time.Duration) (exists bool, err error) {
	cmd := command{"XREAD", "BLOCK", millis(block), "COUNT", 1, "STREAMS", g.live, g.late, next.live, next.late}
	if err := g.sendRead(cmd, block); err != nil {
		return false, err
	}
	entries, err := g.Receive()
	return len(entries) > 0, err
}

// Heartbeat shows the member as active in both streams, as a read would. No read may be outstanding.
func (g *GroupReader) Heartbeat() error {
	// No pending entry is above these positions.
	if err := g.send(1, 0, g.live, g.late, positionWhileLate, positionWhileLate); err != nil {
		return err
	}
	_, err := g.Receive()
	return err
}

// DropUnreadCopies removes the unread records from the late stream of each delayed group that has one at or
// below through, and returns these groups. The records would stay there until they are due. Call it after
// the archive has erased or dropped records: the streams are filled again from there.
func (l *Log) DropUnreadCopies(ctx context.Context, through evtid.ID) (dropped []LateGroup, err error) {
	groups, err := l.LateGroups(ctx)
	if err != nil {
		return nil, err
	}
	for _, g := range groups {
		if g.Delay == 0 || !g.Read.Less(through) {
			continue
		}
		if err := l.RejectRunningFills(ctx); err != nil {
			return dropped, err
		}
		cmd := eval(dropUnreadScript, append(l.memberKeys(g.Group), l.stream.Late("")), g.Group, through.Entry())
		changed, err := query(ctx, l, "drop the unread copies of "+g.Group, cmd, redis.Bool)
		if err != nil {
			return dropped, err
		}
		if changed {
			dropped = append(dropped, g)
		}
	}
	return dropped, nil
}

// DueThrough returns the newest id that is due after a delay, by the server's clock.
func (l *Log) DueThrough(ctx context.Context, delay time.Duration) (evtid.ID, error) {
	now, err := l.Time(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	due, _ := evtid.Through(now.Add(-delay)) // zero before 1970
	return due, nil
}
