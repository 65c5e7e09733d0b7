package redislog

import (
	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
)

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
	l.ids, l.raw = append(l.ids, more.ids...), append(l.raw, more.raw...)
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

// Ack queues acknowledgements. They ride with the next command, or with FlushAcks.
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

// Acked returns how many acknowledgements ended an entry. It is safe for concurrent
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
	for g.QueuedAcks() > 0 { // what the live stream does not know goes to the late one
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
