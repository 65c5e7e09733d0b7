package redislog

import (
	"context"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// GroupReader reads for one member of a group. It has a connection of its own, because
// a read may wait for new entries. It reads the live stream and the group's late stream
// with one command. Acknowledgements are queued and sent with the next command.
//
// One goroutine uses a GroupReader; Close may be called by any and ends a waiting
// read within milliseconds. After a [*ConnError] it is unusable: close it, dial a
// new one, give that the acknowledgements of Unconfirmed, and read the member's
// pending entries first, because the last reply may have been lost.
type GroupReader struct {
	conn *session
	// live and late are the keys of the two streams.
	live, late, group, consumer string
	// lateTop is the newest id that came from the late stream. Everything that is
	// pending there is older than what is pending in the live one.
	lateTop evtid.ID

	acks          ackQueue
	reads         []sentRead
	entries       []Entry // of the last reply
	acked, missed atomic.Int64
}

// sentRead is a read whose reply has not been received.
type sentRead struct {
	acks  ackQueue // sent in front of it
	block time.Duration
}

// NewGroupReader dials the connection. The group need not exist yet; reads then
// fail with [evtlog.ErrNoGroup].
func (l *Log) NewGroupReader(ctx context.Context, group, consumer string) (*GroupReader, error) {
	if err := checkGroupMember(group, consumer); err != nil {
		return nil, err
	}
	who := group + "/" + consumer
	conn, err := l.dial(ctx, "reader:"+l.stream.String()+":"+who, "read "+who)
	if err != nil {
		return nil, err
	}
	return &GroupReader{conn: conn, live: l.stream.Key(), late: l.stream.CatchUpStream(group), group: group, consumer: consumer}, nil
}

// ReadNew reads up to count new entries of the group. If it has no new entries, ReadNew
// waits for them as long as block, and then returns nil. It does not wait if block is
// below 1 ms. If the group does not exist, the error is [evtlog.ErrNoGroup], and the reader
// stays usable.
func (g *GroupReader) ReadNew(count int, block time.Duration) ([]Entry, error) {
	if err := g.Send(count, block); err != nil {
		return nil, err
	}
	return g.Receive()
}

// Send sends the read of ReadNew and leaves its reply to Receive, so that the
// server works while the caller does. Several reads may be sent before the first
// reply is received; only the last of them may wait. Entries count as idle from
// the moment the server delivers them, not from Receive on.
func (g *GroupReader) Send(count int, block time.Duration) error {
	return g.send(count, max(block, 0), g.live, g.late, ">", ">")
}

// send sends the queued acknowledgements and a read. streams are its keys and their positions.
func (g *GroupReader) send(count int, block time.Duration, streams ...any) error {
	cmd := append(make(command, 0, 13), "XREADGROUP", "GROUP", g.group, g.consumer)
	if block >= time.Millisecond {
		cmd = append(cmd, "BLOCK", millis(block))
	}
	return g.sendRead(append(append(cmd, "COUNT", count, "STREAMS"), streams...), block)
}

// sendRead sends the queued acknowledgements and a command that may wait as long as block.
func (g *GroupReader) sendRead(cmd command, block time.Duration) error {
	g.reads = append(g.reads, sentRead{acks: g.sendAcks(), block: block})
	g.conn.send(cmd)
	return g.conn.Flush()
}

// ReadPending reads up to count entries with id > after that are pending for this
// member, from the late stream or from the live one. Each read counts as a
// delivery of its entries. It never waits, and no read may be outstanding.
//
// Missing is set on an entry whose body was deleted. An entry at a position that no
// id has cannot be named by after: acknowledge it, or it is read again.
func (g *GroupReader) ReadPending(late bool, after evtid.ID, count int) ([]Entry, error) {
	from, key := "0", g.live
	if !after.IsZero() {
		from = after.Entry()
	}
	if late {
		key = g.late
	}
	if err := g.send(count, 0, key, from); err != nil {
		return nil, err
	}
	return g.Receive()
}

// Receive returns the entries of the first outstanding read, in the order of their
// ids, nil if there was none. The slice is valid until the next read; the fields of its
// records belong to the caller. Errors are those of ReadNew. The time limit of the
// reply starts now: the caller may have been busy since Send.
func (g *GroupReader) Receive() ([]Entry, error) {
	return g.receive(func(in *redisconn.Scanner) { g.entries = scanStreams(in, g.entries[:0], g.late) })
}

// receive is Receive for a reply that scan puts into g.entries.
func (g *GroupReader) receive(scan func(*redisconn.Scanner)) ([]Entry, error) {
	if err := g.conn.Err(); err != nil {
		return nil, err
	}
	read := g.reads[0]
	g.conn.Block = read.block
	g.conn.ResetDeadline()
	g.conn.Block = 0
	if err := g.receiveAcks(read.acks); err != nil {
		// The read after them may have delivered entries. After a new connection, the
		// member reads its pending entries.
		return nil, g.conn.Fail(err)
	}
	g.reads = append(g.reads[:0], g.reads[1:]...)
	g.acks.recycle(read.acks)
	clear(g.entries) // so that the old records can be collected
	err := g.conn.Scan(scan)
	if err != nil || len(g.entries) == 0 {
		return nil, err
	}
	for i := range g.entries {
		if e := &g.entries[i]; e.Source == evtlog.Archived {
			g.lateTop = evtid.Later(g.lateTop, e.ID)
		}
	}
	return g.entries, nil
}

// Close closes the connection. It may be called twice, and by any goroutine.
func (g *GroupReader) Close() error { return g.conn.Close() }

// ackQueue holds acknowledgements, for each of a group's two streams.
type ackQueue struct{ live, late ackList }

// ackList has the entries of one XACK.
type ackList struct {
	ids []evtid.ID
	raw []string // entries at positions that no id has
	// found counts those of the late list that were found in the live stream before.
	found int64
}

func (l *ackList) len() int { return len(l.ids) + len(l.raw) }

func (l *ackList) add(more ackList) {
	l.ids = append(l.ids, more.ids...)
	l.raw = append(l.raw, more.raw...)
}

// recycle takes over the memory of a confirmed queue.
func (q *ackQueue) recycle(old ackQueue) {
	if q.live.ids == nil {
		q.live.ids = old.live.ids[:0]
	}
	if q.late.ids == nil {
		q.late.ids = old.late.ids[:0]
	}
}

// Ack queues acknowledgements. They are sent with the next command, or by FlushAcks.
func (g *GroupReader) Ack(ids ...evtid.ID) {
	for _, id := range ids {
		if g.lateTop.Less(id) {
			g.acks.live.ids = append(g.acks.live.ids, id)
		} else {
			g.acks.late.ids = append(g.acks.late.ids, id)
		}
	}
}

// AckRaw queues acknowledgements of entries at positions that no id has, by
// Entry.Raw.
func (g *GroupReader) AckRaw(entries ...string) {
	g.acks.live.raw = append(g.acks.live.raw, entries...)
}

// QueuedAcks returns how many acknowledgements wait for the next command.
func (g *GroupReader) QueuedAcks() int { return g.acks.live.len() + g.acks.late.len() }

// Acked returns how many acknowledgements found a pending entry. It is safe for concurrent
// use.
func (g *GroupReader) Acked() int64 { return g.acked.Load() }

// LostAcks returns how many acknowledgements found no pending entry: another member
// had claimed and acknowledged it, or the group was made again. It is safe for
// concurrent use.
func (g *GroupReader) LostAcks() int64 { return g.missed.Load() }

// Unconfirmed returns the acknowledgements that were queued or sent and not
// confirmed. Queue them on the next reader; sending them twice does no harm.
func (g *GroupReader) Unconfirmed() (ids []evtid.ID, raw []string) {
	all := ackList{}
	for _, read := range g.reads {
		all.add(read.acks.live)
		all.add(read.acks.late)
	}
	all.add(g.acks.live)
	all.add(g.acks.late)
	return all.ids, all.raw
}

// FlushAcks sends the queued acknowledgements and waits for the reply. No read may
// be outstanding.
func (g *GroupReader) FlushAcks() error {
	for g.QueuedAcks() > 0 { // receiveAcks may queue them again, for the late stream
		sent := g.sendAcks()
		g.reads = append(g.reads, sentRead{acks: sent})
		if err := g.conn.Flush(); err != nil {
			return err
		}
		if err := g.receiveAcks(sent); err != nil {
			return g.conn.Fail(err) // the reply behind it was not taken
		}
		g.reads = g.reads[:0]
		g.acks.recycle(sent)
	}
	return nil
}

// sendAcks encodes the queued acknowledgements and returns them.
func (g *GroupReader) sendAcks() (sent ackQueue) {
	sent, g.acks = g.acks, ackQueue{}
	g.encodeAcks(g.live, sent.live)
	g.encodeAcks(g.late, sent.late)
	return sent
}

func (g *GroupReader) encodeAcks(key string, list ackList) {
	if list.len() > 0 {
		g.conn.SendEncoded(func(out []byte) []byte { return appendAck(out, key, g.group, list) })
	}
}

// receiveAcks takes the replies to sent acknowledgements. A trim moves pending
// entries to the late stream: if the live one counts fewer than were sent, all of
// them are acknowledged in the late one too.
func (g *GroupReader) receiveAcks(sent ackQueue) error {
	if n := int64(sent.live.len()); n > 0 {
		found, err := next(g.conn, redis.Int64)
		if err != nil {
			return err
		}
		g.acked.Add(found)
		if found < n {
			g.acks.late.add(sent.live)
			g.acks.late.found += found
		}
	}
	if n := int64(sent.late.len()); n > 0 {
		found, err := next(g.conn, redis.Int64)
		if err != nil {
			return err
		}
		g.acked.Add(found)
		g.missed.Add(max(n-sent.late.found-found, 0))
	}
	return nil
}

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

// DueThrough returns the newest id that is due after a delay, by the server's clock.
func (l *Log) DueThrough(ctx context.Context, delay time.Duration) (evtid.ID, error) {
	now, err := l.Time(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	due, _ := evtid.Through(now.Add(-delay)) // zero before 1970
	return due, nil
}
