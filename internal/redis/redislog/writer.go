package redislog

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// Writer pipelines the appends to one stream on a dedicated connection. Append, Publish and Time
// buffer a command, Flush sends the buffer, and the Receive methods read one reply each, in order.
// The caller must limit how much is in flight.
//
// Only Close is safe for concurrent use. After a [*ConnError], create a new Writer and call Lookup
// to learn which records were written.
type Writer struct {
	conn *session
	log  *Log
	// head has the constant words of an append: XADD and the key.
	head []string
	// channel is that of the announcements.
	channel string
	token   string
	atomic  atomicCalls
	// epoch is the result of [Writer.Epoch], and losses is conn.Losses() as of that epoch.
	epoch  string
	losses int64
}

// NewWriter dials the connection. Errors are those of any command.
func (l *Log) NewWriter(ctx context.Context) (*Writer, error) {
	conn, err := l.dial(ctx, "writer:"+l.stream.String(), "append to")
	if err != nil {
		return nil, err
	}
	conn.Op = "append" // without the stream, which the publisher's errors and logs already name
	return &Writer{conn: conn, log: l, token: rand.Text(), head: []string{"XADD", l.stream.Key()}, channel: keyspace.Events(l.stream.Queue())}, nil
}

// Append buffers an XADD with an explicit ID, and stores that ID as the first field. It copies the
// fields, and does not allocate once the buffer has grown.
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

// Flush sends what is encoded. All replies that are outstanding then are due
// within CommandTimeout. The error is a [*ConnError].
func (w *Writer) Flush() error {
	w.endAtomic()
	return w.conn.Flush()
}

// Await waits at most d for the next reply, and reports whether it is a successful XADD reply. It
// does not consume the reply.
func (w *Writer) Await(d time.Duration) bool { return hasReceipt(w.conn.Peek(d)) }

// ReceiveAppend reads the reply to the oldest outstanding command, which must be the Append of id.
// After a [*ServerError] or an [*evtlog.NonMonotonicError], this command did not write the record,
// and later replies can still be read. After a [*ConnError], the outcome is uncertain.
func (w *Writer) ReceiveAppend(id evtid.ID) error {
	err := w.conn.Scan(func(in *redisconn.Scanner) { scanReceipt(in, id) })
	if errors.Is(err, evtlog.ErrNonMonotonic) {
		return &evtlog.NonMonotonicError{Stream: w.log.stream, ID: id}
	}
	return err
}

// ReceiveInt reads the reply of the oldest outstanding command, a Publish.
// Errors are those of ReceiveAppend.
func (w *Writer) ReceiveInt() (int64, error) { return receiveAs(w.conn, redis.Int64) }

// Probe returns the error that an append would get now, such as [evtlog.ErrOutOfMemory], and writes
// nothing: the server rejects the ID 0-0, after its other checks. No reply may be outstanding.
func (w *Writer) Probe() error {
	_, err := w.conn.Do("XADD", w.log.stream.Key(), "NOMKSTREAM", "0-0", evtlog.IDField, "")
	if errors.Is(err, evtlog.ErrNonMonotonic) {
		return nil
	}
	return err
}

// Close closes the connection. It may be called twice, and by any goroutine.
func (w *Writer) Close() error { return w.conn.Close() }

// Lookup is the state of a stream, and of some of its IDs, at one moment.
type Lookup struct {
	// Time is the server's clock.
	Time time.Time
	// Top is the last-generated-id, and First the oldest live entry. Both are zero if the
	// stream does not exist, and First also if it is empty.
	// Top is never below the published watermark.
	Top, First evtid.ID
	// Trimmed is the result of [Log.Trimmed].
	Trimmed evtid.ID
	// Found has one record for each ID of the call, in that order. It is the zero Record
	// if the stream has no entry with that ID.
	Found []evtlog.Record
	// State is read last. It is the zero value unless [Log.IsArchived].
	State State
}

// Lookup reads the stream's last ID and then the entries with the given IDs, in one round trip. No
// reply may be outstanding.
//
// A missing ID at or below Top can never be added. A missing ID above Top can still appear, because
// a command from an earlier connection may be delayed.
func (w *Writer) Lookup(ids ...evtid.ID) (Lookup, error) {
	key := w.log.stream.Key()
	w.Time()
	w.conn.send(command{"XINFO", "STREAM", key})
	for _, id := range ids {
		entry := id.Entry()
		w.conn.send(command{"XRANGE", key, entry, entry})
	}
	receiveRest := w.receiveMarks
	if w.log.archived {
		w.conn.send(w.log.Epoch().stateCommand())
		receiveRest = w.receiveState
	} else {
		w.conn.send(command{"GET", w.log.stream.Archived()}, command{"XREVRANGE", TrimMarkKey(w.log.stream), "+", "-", "COUNT", "1"})
	}
	if err := w.Flush(); err != nil {
		return Lookup{}, err
	}
	now, err := w.ReceiveTime()
	if err != nil {
		return Lookup{}, err
	}
	found := Lookup{Time: now, Found: make([]evtlog.Record, len(ids))}
	failure := w.receiveEnds(&found)
	for i := range ids {
		var part rangePage
		err := part.receive(w.conn)
		var conn *ConnError
		switch {
		case errors.As(err, &conn):
			return Lookup{}, err
		case err != nil && failure == nil:
			failure = err
		case len(part.records) == 1:
			found.Found[i] = part.records[0]
		}
	}
	err = receiveRest(&found) // also after a rejection, so that no reply stays unread
	if failure != nil {
		return found, failure
	}
	return found, err
}

// receiveState reads the reply of the epoch check, which includes the published watermark and the trim mark.
func (w *Writer) receiveState(found *Lookup) error {
	state, err := stateOf(w.conn.Receive())
	if err != nil {
		return err
	}
	found.State, found.Trimmed = state, state.Trimmed
	found.Top = evtid.Later(found.Top, state.Published)
	w.epoch = ""
	if state.Ready() {
		w.setEpoch(state.Epoch)
	}
	return nil
}

// receiveMarks reads the replies with the published watermark and the trim mark.
func (w *Writer) receiveMarks(found *Lookup) (err error) {
	published, publishedErr := w.conn.Receive()
	trimmed, trimmedErr := w.conn.Receive()
	if publishedErr != nil {
		return publishedErr
	}
	if trimmedErr != nil {
		return trimmedErr
	}
	found.Top = evtid.Later(found.Top, publishedOf(published))
	found.Trimmed, _, _, err = firstID(trimmed)
	return err
}

// receiveEnds reads the reply to XINFO STREAM.
func (w *Writer) receiveEnds(found *Lookup) error {
	info, err := w.conn.Receive()
	if isNoKey(err) {
		return nil
	}
	if err != nil {
		return err
	}
	found.Top, err = topOf(info)
	if err != nil {
		return w.conn.Fail(err)
	}
	if first, ok := flatMap(info)["first-entry"].([]any); ok {
		found.First, _, _, err = firstID([]any{first})
		if err != nil {
			return w.conn.Fail(err)
		}
	}
	return nil
}

// Time encodes a TIME, whose reply ReceiveTime reads.
func (w *Writer) Time() {
	w.endAtomic()
	w.conn.send(command{"TIME"})
}

// ReceiveTime reads the reply of the oldest outstanding command, a Time. Errors
// are those of ReceiveAppend.
func (w *Writer) ReceiveTime() (time.Time, error) { return receiveAs(w.conn, timeOf) }

// timeOf decodes the reply to TIME: seconds and microseconds.
func timeOf(reply any, err error) (time.Time, error) {
	if err != nil {
		return time.Time{}, err
	}
	var seconds, micros int64
	if err := scan(reply, &seconds, &micros); err != nil {
		return time.Time{}, err
	}
	return time.Unix(seconds, micros*1000), nil
}
