package redislog

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redisconn"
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
	return &GroupReader{conn: conn, live: l.stream.Key(), late: l.stream.Late(group), group: group, consumer: consumer}, nil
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
	clear(g.entries) // what the caller has not kept is free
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
