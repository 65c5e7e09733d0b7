package redislog

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// GroupReader reads for one member of a group. It has a connection of its own, because
// a read may wait for new entries. It reads the live stream and the group's late stream
// with one command. Acknowledgements are queued and sent with the next command.
//
// One goroutine uses a GroupReader; Close may be called by any and ends a waiting
// read within milliseconds. After a *ConnError it is unusable: close it, dial a
// new one, give that the acknowledgements of Unconfirmed, and read the member's
// pending entries first, because the last answer may have been lost.
type GroupReader struct {
	w  *wire
	op string
	// live and late are the keys of the two streams; the others are the constant
	// words of the commands, encoded.
	live, late             string
	ackLive, ackLate, read []byte
	// lateTop is the newest id that came from the late stream. Everything that is
	// pending there is older than what is pending in the live one.
	lateTop evtid.ID

	acks          ackQueue
	reads         []sentRead
	entries       []Entry // of the last answer
	acked, missed atomic.Int64
}

// sentRead is a read whose answer has not been received.
type sentRead struct {
	acks  ackQueue // sent in front of it
	block time.Duration
}

// NewGroupReader dials the connection. The group need not exist yet; reads then
// fail with evtlog.ErrNoGroup.
func (l *Log) NewGroupReader(ctx context.Context, group, consumer string) (*GroupReader, error) {
	if err := checkGroupMember(group, consumer); err != nil {
		return nil, err
	}
	if err := l.check("reader"); err != nil {
		return nil, err
	}
	who := group + "/" + consumer
	w, err := l.c.own(ctx, l.stream.Key(), "reader:"+l.stream.String()+":"+who)
	if err != nil {
		return nil, err
	}
	words := func(words ...string) (b []byte) {
		for _, word := range words {
			b = appendBulk(b, word)
		}
		return b
	}
	live, late := l.stream.Key(), l.stream.Late(group)
	return &GroupReader{
		w: w, op: l.op("read " + who), live: live, late: late,
		ackLive: words("XACK", live, group),
		ackLate: words("XACK", late, group),
		read:    words("XREADGROUP", "GROUP", group, consumer),
	}, nil
}

// ReadNew reads up to count new entries of the group. If it has no new entries, ReadNew
// waits for them as long as block, and then returns nil. It does not wait if block is
// below 1 ms. If the group does not exist, the error is evtlog.ErrNoGroup, and the reader
// stays usable.
func (g *GroupReader) ReadNew(count int, block time.Duration) ([]Entry, error) {
	if err := g.Send(count, block); err != nil {
		return nil, err
	}
	return g.Receive()
}

// Send sends the read of ReadNew and leaves its answer to Receive, so that the
// server works while the caller does. Several reads may be sent before the first
// answer is received; only the last of them may wait. Entries count as idle from
// the moment the server delivers them, not from Receive on.
func (g *GroupReader) Send(count int, block time.Duration) error {
	if count <= 0 {
		return badArgument("ReadNew", "count", "it must be positive")
	}
	if block < time.Millisecond {
		block = 0
	}
	read := sentRead{acks: g.sendAcks(), block: block}
	words := 11
	if block > 0 {
		words = 13
	}
	out := append(appendArray(g.w.out, words), g.read...)
	if block > 0 {
		out = appendInt(appendBulk(out, "BLOCK"), millis(block))
	}
	out = appendBulk(appendBulk(appendCount(out, count), g.live), g.late)
	g.w.out = appendBulk(appendBulk(out, ">"), ">")
	return g.flush(read)
}

// ReadPending reads up to count entries with id > after that are pending for this
// member, from the late stream or from the live one. Each read counts as a
// delivery of its entries. It never waits, and no read may be outstanding.
//
// Missing is set on an entry whose body was deleted. An entry at a position that no
// id has cannot be named by after: acknowledge it, or it is read again.
func (g *GroupReader) ReadPending(late bool, after evtid.ID, count int) ([]Entry, error) {
	if count <= 0 {
		return nil, badArgument("ReadPending", "count", "it must be positive")
	}
	read := sentRead{acks: g.sendAcks()}
	from, key := "0", g.live
	if !after.IsZero() {
		from = after.Entry()
	}
	if late {
		key = g.late
	}
	out := appendCount(append(appendArray(g.w.out, 9), g.read...), count)
	g.w.out = appendBulk(appendBulk(out, key), from)
	if err := g.flush(read); err != nil {
		return nil, err
	}
	return g.Receive()
}

func appendCount(out []byte, count int) []byte {
	return appendBulk(appendInt(appendBulk(out, "COUNT"), int64(count)), "STREAMS")
}

func (g *GroupReader) flush(read sentRead) error {
	g.reads = append(g.reads, read)
	g.w.unanswered++
	return g.w.flush(g.op, read.block)
}

// Receive returns the entries of the first outstanding read, in the order of their
// ids, nil if there was none. The slice is valid until the next read; the fields of its
// records belong to the caller. Errors are those of ReadNew. The time limit of the
// answer starts now: the caller may have been busy since Send.
func (g *GroupReader) Receive() ([]Entry, error) {
	if g.w.err != nil {
		return nil, g.w.err
	}
	read := g.reads[0]
	if err := g.w.conn.SetReadDeadline(time.Now().Add(g.w.timeout + read.block)); err != nil {
		return nil, g.w.fail(g.op, err)
	}
	if err := g.receiveAcks(read.acks); err != nil {
		// The read after them may have delivered entries. After a new connection, the
		// member reads its pending entries.
		return nil, g.w.fail(g.op, err)
	}
	g.reads = append(g.reads[:0], g.reads[1:]...)
	g.acks.recycle(read.acks)
	clear(g.entries) // what the caller has not kept is free
	g.entries = g.entries[:0]
	streams, err := g.w.array(g.op)
	if err != nil || streams <= 0 {
		return nil, err
	}
	for range streams {
		if err := g.streamEntries(); err != nil {
			return nil, g.w.fail(g.op, err)
		}
	}
	return g.entries, nil
}

// streamEntries reads "[key, [entry, …]]". A group has unread entries in one of its two
// streams at a time.
func (g *GroupReader) streamEntries() error {
	pair, err := g.w.in.line()
	if err != nil {
		return err
	}
	if pair.kind != '*' || pair.n != 2 {
		return protocolError("a stream's part is not a pair of key and entries")
	}
	key, err := g.w.in.text()
	if err != nil {
		return err
	}
	late, before := string(key) == g.late, len(g.entries)
	g.entries, err = g.w.in.entries(g.entries)
	if late {
		for i := range g.entries[before:] {
			e := &g.entries[before+i]
			e.Source, g.lateTop = evtlog.Archived, evtid.Later(g.lateTop, e.ID)
		}
	}
	return err
}

// Close closes the connection. It may be called twice, and by any goroutine.
func (g *GroupReader) Close() error { return g.w.close() }
