package redislog

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
)

// GroupReader reads records for one member of a consumer group, on a dedicated connection because
// reads can block. Each read covers both the live stream and the group's catch-up stream.
// Acknowledgements are buffered and sent with the next command.
//
// Only Close and the counters are safe for concurrent use. After a [*ConnError], create a new
// reader, pass it the acknowledgements from [GroupReader.Unconfirmed], and read the member's
// pending entries first, because a reply with entries may have been lost.
type GroupReader struct {
	log  *Log
	conn *session
	// live and catchUp are the Redis keys of the two streams.
	live, catchUp, group, consumer string
	// newestCatchUpID is the newest ID that was read from the catch-up stream. It tells Ack which
	// stream an entry belongs to, because all entries in the catch-up stream are older than those
	// in the live stream.
	newestCatchUpID evtid.ID

	// protect is [Log.protectCommand], or nil. scriptLoaded is true if its hash suffices.
	protect      command
	scriptLoaded bool

	acks          ackQueue
	reads         []sentRead
	entries       []Entry // of the last reply
	acked, missed atomic.Int64
}

// sentRead is a read whose reply has not been received.
type sentRead struct {
	acks  ackQueue // sent before the read
	block time.Duration
	// protected is true if GroupReader.protect was sent between the acknowledgements and the read.
	protected bool
}

// NewReader dials the connection. The group need not exist yet; reads then
// fail with [evtlog.ErrNoGroup].
func (g *Group) NewReader(ctx context.Context, consumer string) (*GroupReader, error) {
	if err := checkGroupMember(g.name, consumer); err != nil {
		return nil, err
	}
	who := g.name + "/" + consumer
	conn, err := g.log.dial(ctx, "reader:"+g.log.stream.String()+":"+who, "read "+who)
	if err != nil {
		return nil, err
	}
	reader := &GroupReader{log: g.log, conn: conn, live: g.log.stream.Key(), catchUp: g.log.stream.CatchUpStream(g.name), group: g.name, consumer: consumer}
	if g.log.watchesRemovals() {
		reader.protect = g.log.protectCommand(g.name)
	}
	return reader, nil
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

// Send sends the request of [GroupReader.ReadNew] without waiting for the reply, so that Redis and
// the caller work in parallel. Call Receive once for each Send. Of several outstanding reads, only
// the last may block. The entries' idle time starts when Redis delivers them, not when Receive
// returns.
func (g *GroupReader) Send(count int, block time.Duration) error {
	return g.sendRead(g.readCommand(count, block, g.live, g.catchUp, ">", ">"), sentRead{block: max(block, 0), protected: g.protect != nil})
}

// readCommand returns an XREADGROUP. streams are its keys and their positions.
func (g *GroupReader) readCommand(count int, block time.Duration, streams ...any) command {
	cmd := append(make(command, 0, 13), "XREADGROUP", "GROUP", g.group, g.consumer)
	if block >= time.Millisecond {
		cmd = append(cmd, "BLOCK", millis(block))
	}
	return append(append(cmd, "COUNT", count, "STREAMS"), streams...)
}

// sendRead sends the queued acknowledgements and the command of a read.
func (g *GroupReader) sendRead(cmd command, read sentRead) error {
	read.acks = g.sendAcks()
	g.reads = append(g.reads, read)
	if read.protected {
		g.sendProtection()
	}
	g.conn.send(cmd)
	return g.conn.Flush()
}

func (g *GroupReader) sendProtection() {
	if g.scriptLoaded {
		_ = protectScript.SendHash(g.conn.Conn, g.protect[1:]...) // Flush reports any error
		return
	}
	g.conn.send(g.protect)
	g.scriptLoaded = true
}

func (g *GroupReader) receiveProtection(read sentRead) error {
	if !read.protected {
		return nil
	}
	_, err := g.conn.Receive()
	if isNoScript(err) { // after SCRIPT FLUSH
		g.scriptLoaded = false
		return nil
	}
	return err
}

// ReadPending redelivers up to count of this member's pending entries with IDs above after, from
// the catch-up stream or the live stream. Redis counts this as a delivery. No other read may be
// outstanding.
//
// An entry whose body was deleted has Missing set. The caller must acknowledge foreign entries,
// because after cannot express their IDs and they would be returned again.
func (g *GroupReader) ReadPending(catchUp bool, after evtid.ID, count int) ([]Entry, error) {
	from, key := "0", g.live
	if !after.IsZero() {
		from = after.Entry()
	}
	if catchUp {
		key = g.catchUp
	}
	if err := g.sendRead(g.readCommand(count, 0, key, from), sentRead{}); err != nil {
		return nil, err
	}
	return g.Receive()
}

// Receive returns the entries of the oldest outstanding read, in ID order, or nil. The slice is
// valid until the next read, but the caller owns the records' fields. The timeout starts with this
// call, because the caller may have been busy since Send.
func (g *GroupReader) Receive() ([]Entry, error) {
	return g.receive(func(in *redisconn.Scanner) { g.entries = scanStreams(in, g.entries[:0], g.catchUp) })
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
		// The read that followed may have delivered entries. Close the connection, so that the
		// member reconnects and finds them in its pending list.
		return nil, g.conn.Fail(err)
	}
	g.reads = append(g.reads[:0], g.reads[1:]...)
	g.acks.recycle(read.acks)
	clear(g.entries) // so that the old records can be collected
	protectErr := g.receiveProtection(read)
	err := g.conn.Scan(scan)
	if err != nil {
		return nil, err
	}
	if protectErr != nil {
		return nil, g.conn.Fail(protectErr)
	}
	if len(g.entries) == 0 {
		return nil, nil
	}
	for i := range g.entries {
		if e := &g.entries[i]; e.Source == evtlog.Archived {
			g.newestCatchUpID = evtid.Later(g.newestCatchUpID, e.ID)
		}
	}
	return g.entries, nil
}

// State is like [Epoch.State], on the connection that has read the entries. No read may be outstanding.
func (g *GroupReader) State() (State, error) { return stateOf(g.conn.do(g.log.Epoch().stateCommand())) }

// AwaitPublished is like [GroupReader.State], but first waits up to block for the published watermark
// to reach id.
func (g *GroupReader) AwaitPublished(id evtid.ID, block time.Duration) (State, error) {
	g.conn.Block = block
	defer func() { g.conn.Block = 0 }()
	wait := command{"XREAD", "BLOCK", millis(block), "STREAMS", CommittedKey(g.log.stream), positionOf(id.Prev())}
	replies, err := g.conn.pipelineAll(wait, g.log.Epoch().stateCommand())
	return stateOf(replies[1], err)
}

// Close closes the connection. It may be called twice, and by any goroutine.
func (g *GroupReader) Close() error { return g.conn.Close() }

// ackQueue holds acknowledgements, for each of a group's two streams.
type ackQueue struct{ live, catchUp ackList }

// ackList has the entries of one XACK.
type ackList struct {
	ids []evtid.ID
	raw []string // foreign entries
	// found counts the entries of a catch-up list that were already acknowledged in the live
	// stream.
	found int64
}

func (l *ackList) len() int { return len(l.ids) + len(l.raw) }

func (l *ackList) add(more ackList) {
	l.ids = append(l.ids, more.ids...)
	l.raw = append(l.raw, more.raw...)
}

// recycle reuses the slices of a queue whose acknowledgements were confirmed.
func (q *ackQueue) recycle(old ackQueue) {
	if q.live.ids == nil {
		q.live.ids = old.live.ids[:0]
	}
	if q.catchUp.ids == nil {
		q.catchUp.ids = old.catchUp.ids[:0]
	}
}

// Ack queues acknowledgements. They are sent with the next command, or by FlushAcks.
func (g *GroupReader) Ack(ids ...evtid.ID) {
	for _, id := range ids {
		if g.newestCatchUpID.Less(id) {
			g.acks.live.ids = append(g.acks.live.ids, id)
		} else {
			g.acks.catchUp.ids = append(g.acks.catchUp.ids, id)
		}
	}
}

// AckRaw queues acknowledgements of foreign entries, identified by [Entry.Raw].
func (g *GroupReader) AckRaw(entries ...string) {
	g.acks.live.raw = append(g.acks.live.raw, entries...)
}

// QueuedAcks returns how many acknowledgements wait for the next command.
func (g *GroupReader) QueuedAcks() int { return g.acks.live.len() + g.acks.catchUp.len() }

// Acked returns how many acknowledgements found a pending entry. It is safe for concurrent
// use.
func (g *GroupReader) Acked() int64 { return g.acked.Load() }

// LostAcks returns how many acknowledgements found no pending entry, because another member had
// finished the entry or the group had been recreated. It is safe for concurrent use.
func (g *GroupReader) LostAcks() int64 { return g.missed.Load() }

// Unconfirmed returns the acknowledgements that were queued or sent and not
// confirmed. Queue them on the next reader; sending them twice does no harm.
func (g *GroupReader) Unconfirmed() (ids []evtid.ID, raw []string) {
	all := ackList{}
	for _, read := range g.reads {
		all.add(read.acks.live)
		all.add(read.acks.catchUp)
	}
	all.add(g.acks.live)
	all.add(g.acks.catchUp)
	return all.ids, all.raw
}

// FlushAcks sends the queued acknowledgements and waits for the reply. No read may
// be outstanding.
func (g *GroupReader) FlushAcks() error {
	for g.QueuedAcks() > 0 { // receiveAcks may queue them again, for the catch-up stream
		sent := g.sendAcks()
		g.reads = append(g.reads, sentRead{acks: sent})
		if err := g.conn.Flush(); err != nil {
			return err
		}
		if err := g.receiveAcks(sent); err != nil {
			return g.conn.Fail(err) // a second reply may still be unread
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
	g.encodeAcks(g.catchUp, sent.catchUp)
	return sent
}

func (g *GroupReader) encodeAcks(key string, list ackList) {
	if list.len() > 0 {
		g.conn.SendEncoded(func(out []byte) []byte { return appendAck(out, key, g.group, list) })
	}
}

// receiveAcks reads the replies to XACK. A trim may have moved some of the entries to the catch-up
// stream, so if the live stream acknowledges fewer than were sent, the whole list is queued for the
// catch-up stream too.
func (g *GroupReader) receiveAcks(sent ackQueue) error {
	if n := int64(sent.live.len()); n > 0 {
		found, err := receiveAs(g.conn, redis.Int64)
		if err != nil {
			return err
		}
		g.acked.Add(found)
		if found < n {
			g.acks.catchUp.add(sent.live)
			g.acks.catchUp.found += found
		}
	}
	if n := int64(sent.catchUp.len()); n > 0 {
		found, err := receiveAs(g.conn, redis.Int64)
		if err != nil {
			return err
		}
		g.acked.Add(found)
		g.missed.Add(max(n-sent.catchUp.found-found, 0))
	}
	return nil
}
