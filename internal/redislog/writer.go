package redislog

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// Writer is the append pipeline of one stream, on a connection of its own.
// Append, Publish and Wait encode; Flush sends everything encoded in one write;
// the Receive methods read the replies, one for each command and in the same
// order. Several flushes may be in flight before the first reply is read; the
// caller bounds how much.
//
// One goroutine uses a Writer; Close may be called by any and unblocks it. After
// a [*ConnError] it is unusable: close it, and call Lookup on a new one to see which records were written.
type Writer struct {
	conn *session
	log  *Log
	// head has the constant words of an append: XADD and the key.
	head []string
	// channel is that of the announcements.
	channel string
	token   string
	atomic  atomicCalls
}

// NewWriter dials the connection. Errors are those of any command.
func (l *Log) NewWriter(ctx context.Context) (*Writer, error) {
	conn, err := l.dial(ctx, "writer:"+l.stream.String(), "append to")
	if err != nil {
		return nil, err
	}
	return &Writer{conn: conn, log: l, token: rand.Text(), head: []string{"XADD", l.stream.Key()}, channel: keyspace.Events(l.stream.Queue())}, nil
}

// Append encodes an append under this id, with the stored id field in front of
// the caller's fields. It sends nothing and allocates nothing once its buffer
// has grown. The fields are copied.
func (w *Writer) Append(id evtid.ID, fields []evtlog.Field) {
	w.endAtomic()
	w.conn.sendRecord(w.head, id, fields)
}

// Publish encodes an announcement to the channel of the stream's queue.
func (w *Writer) Publish(payload []byte) {
	w.endAtomic()
	w.conn.SendEncoded(func(out []byte) []byte {
		out = appendBulk(appendLength(out, '*', 3), "PUBLISH")
		return appendBulk(appendBulk(out, w.channel), payload)
	})
}

// Wait encodes a WAIT: its reply comes when so many replicas have everything
// that was sent before, or after timeout, and is the number that have it. A
// timeout below 1 ms is 1 ms; there is no unlimited one.
func (w *Writer) Wait(replicas int, timeout time.Duration) {
	w.endAtomic()
	w.conn.send(command{"WAIT", replicas, millis(timeout)})
	w.conn.Block = max(w.conn.Block, timeout)
}

// Flush sends what is encoded. All replies that are outstanding then are due
// within CommandTimeout (and the longest Wait among them). The error is a
// [*ConnError].
func (w *Writer) Flush() error {
	w.endAtomic()
	err := w.conn.Flush()
	w.conn.Block = 0
	return err
}

// Await waits at most d for a reply, and reports whether the next one has come
// and is that of an accepted append. When it is false, nothing is known yet:
// call a Receive method as if Await had not been called.
func (w *Writer) Await(d time.Duration) bool { return hasReceipt(w.conn.Peek(d)) }

// ReceiveAppend reads the reply of the oldest outstanding command, an Append of
// id. nil means that the stream has the record. A rejection is a [*ServerError] (it
// wraps [evtlog.ErrOutOfMemory], ErrWrongType, ErrReadOnly, …) or a
// [*evtlog.NonMonotonicError] with a zero Top; the record was not written by this
// command, and the replies behind it can still be read. Everything else is a
// [*ConnError]: the outcome is open.
func (w *Writer) ReceiveAppend(id evtid.ID) error {
	err := w.conn.Scan(func(in *redisconn.Scanner) { scanReceipt(in, id) })
	if errors.Is(err, evtlog.ErrNonMonotonic) {
		return &evtlog.NonMonotonicError{Stream: w.log.stream, ID: id}
	}
	return err
}

// ReceiveInt reads the reply of the oldest outstanding command, a Publish or a
// Wait. Errors are those of ReceiveAppend.
func (w *Writer) ReceiveInt() (int64, error) { return next(w.conn, redis.Int64) }

// Probe returns the error that an append would get now, such as [evtlog.ErrOutOfMemory], and writes
// nothing: the server rejects the id 0-0, after its other checks. No reply may be outstanding.
func (w *Writer) Probe() error {
	_, err := w.conn.Do("XADD", w.log.stream.Key(), "NOMKSTREAM", "0-0", evtlog.IDField, "")
	if errors.Is(err, evtlog.ErrNonMonotonic) {
		return nil
	}
	return err
}

// Close closes the connection. It may be called twice, and by any goroutine.
func (w *Writer) Close() error { return w.conn.Close() }
