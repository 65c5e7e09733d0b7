package redislog

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// A delayed group reads a record only when it is due, that is, when the timestamp in its ID plus
// the delay has passed on Redis's clock. Until then the record is simply unread, so trims and
// catch-up streams need no special handling.
//
// Delays are stored as set elements of the form "<group>:delay:<ms>", so that [Group.Signals] can
// read them with the same SUNION as the other signals.

// delayInfix must match scripts/lib/delays.lua.
const delayInfix = ":delay:"

// maxWait caps the time until an entry is due, because another client can write an ID that lies far
// in the future.
const maxWait = 100 * 365 * 24 * time.Hour

// delaysOf extracts the delay of each group from set elements, and ignores other elements.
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
func (gs *Groups) Delays(ctx context.Context) (map[string]time.Duration, error) {
	elements, err := query(ctx, gs.log, "SMEMBERS", command{"SMEMBERS", DelaysKey(gs.log.stream)}, redis.Strings)
	return delaysOf(elements), err
}

// SetDelay stores the group's delay in whole milliseconds, and reports whether it has changed. An
// existing delay is overwritten only if replace is true. The group need not exist yet.
func (g *Group) SetDelay(ctx context.Context, delay time.Duration, replace bool) (changed bool, err error) {
	if err := keyspace.CheckGroup(g.name); err != nil {
		return false, err
	}
	cmd := eval(setDelayScript, []string{DelaysKey(g.log.stream)}, g.name, delay.Milliseconds(), replace)
	return query(ctx, g.log, "set the delay of "+g.name, cmd, redis.Bool)
}

// NextDue describes the next unread entry of a delayed group.
type NextDue struct {
	// Exists is true if Redis has such an entry. It is due after Wait, which is zero if it is due now.
	Exists bool
	Wait   time.Duration
	// live and catchUp are the group's positions in its two streams.
	live, catchUp string
}

// Lagging reports whether the group reads its catch-up stream.
func (n NextDue) Lagging() bool { return n.live == laggingPosition }

// AwaitsFill reports whether the group is lagging and has read its whole catch-up stream, so that
// it is waiting for more records from the archive.
func (n NextDue) AwaitsFill() bool { return n.Lagging() && !n.Exists }

// NextDue returns the next unread entry of the group with this delay. If the group does not exist, the error is
// [evtlog.ErrNoGroup].
func (g *Group) NextDue(ctx context.Context, delay time.Duration) (next NextDue, err error) {
	err = g.log.with(ctx, "next due record of "+g.name, func(s *session) error {
		s.send(eval(dueScript, memberKeys(g.log.stream, g.name), g.name, "", millis(delay), 0))
		if err := s.Flush(); err != nil {
			return err
		}
		return s.Scan(func(in *redisconn.Scanner) { _, next = scanDue(in, nil, "") })
	})
	return next, err
}

// scanDue parses the reply of due.lua and appends its entries to dst. catchUp is the Redis key of
// the catch-up stream.
func scanDue(in *redisconn.Scanner, dst []Entry, catchUp string) (entries []Entry, next NextDue) {
	if in.Length('*') != 4 {
		in.Fail("malformed reply for delayed entries")
	}
	entries = scanStreams(in, dst, catchUp)
	wait := string(takeText(in, in.Length('$')))
	next.live = string(takeText(in, in.Length('$')))
	next.catchUp = string(takeText(in, in.Length('$')))
	if wait == "" {
		return entries, next
	}
	ms, err := strconv.ParseFloat(wait, 64)
	if err != nil {
		in.Fail("the remaining delay of an entry is not a number")
	}
	next.Exists = true
	next.Wait = time.Duration(min(ms, float64(maxWait.Milliseconds()))) * time.Millisecond
	return entries, next
}

// ReadDue is [GroupReader.ReadNew] for a delayed group. It reads only entries that are due, and never
// waits. No read may be outstanding.
func (g *GroupReader) ReadDue(count int, delay time.Duration) (entries []Entry, next NextDue, err error) {
	if err := g.sendRead(eval(dueScript, []string{g.live, g.catchUp}, g.group, g.consumer, millis(delay), count), sentRead{protected: g.protect != nil}); err != nil {
		return nil, next, err
	}
	entries, err = g.receive(func(in *redisconn.Scanner) { g.entries, next = scanDue(in, g.entries[:0], g.catchUp) })
	return entries, next, err
}

// AwaitEntry waits up to block for an entry after the positions in next, and reports whether there
// is one. It does not deliver the entry. No read may be outstanding.
func (g *GroupReader) AwaitEntry(next NextDue, block time.Duration) (exists bool, err error) {
	cmd := command{"XREAD", "BLOCK", millis(block), "COUNT", 1, "STREAMS", g.live, g.catchUp, next.live, next.catchUp}
	if err := g.sendRead(cmd, sentRead{block: block}); err != nil {
		return false, err
	}
	entries, err := g.Receive()
	return len(entries) > 0, err
}

// Heartbeat shows the member as active in both streams, as a read would. No read may be outstanding.
func (g *GroupReader) Heartbeat() error {
	// No pending entry is above these positions.
	if err := g.sendRead(g.readCommand(1, 0, g.live, g.catchUp, laggingPosition, laggingPosition), sentRead{}); err != nil {
		return err
	}
	_, err := g.Receive()
	return err
}

// DueThrough returns the newest ID that is due after a delay, by the server's clock.
func (l *Log) DueThrough(ctx context.Context, delay time.Duration) (evtid.ID, error) {
	now, err := l.Time(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	due, _ := evtid.Through(now.Add(-delay)) // zero before 1970
	return due, nil
}
