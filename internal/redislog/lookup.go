package redislog

import (
	"cmp"
	"errors"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// Lookup is the state of a stream, and of some of its ids, at one moment.
type Lookup struct {
	// Time is the server's clock.
	Time time.Time
	// Top is the last-generated-id, and First the oldest live entry. Both are zero if the
	// stream does not exist, and First also if it is empty.
	// Top is never below the published watermark.
	Top, First evtid.ID
	// Trimmed is the result of [Log.Trimmed].
	Trimmed evtid.ID
	// Found has one record for each id of the call, in that order. It is the zero Record
	// if the stream has no entry with that id.
	Found []evtlog.Record
}

// Lookup reads the stream's top and then the entries at ids, in one round trip.
// Every earlier reply must have been read.
//
// If an id is absent and not above the top, it will never be in the stream. If it is
// absent and above the top, it may still be added: a command that was sent on a former
// connection can be executed after the lookup.
func (w *Writer) Lookup(ids ...evtid.ID) (Lookup, error) {
	key := w.log.stream.Key()
	w.Time()
	w.conn.send(command{"XINFO", "STREAM", key})
	for _, id := range ids {
		entry := id.Entry()
		w.conn.send(command{"XRANGE", key, entry, entry})
	}
	w.conn.send(command{"GET", w.log.stream.Archived()})
	w.conn.send(command{"XREVRANGE", w.log.stream.Trimmed(), "+", "-", "COUNT", "1"})
	if err := w.Flush(); err != nil {
		return Lookup{}, err
	}
	now, err := w.ReceiveTime()
	if err != nil {
		return Lookup{}, err
	}
	found := Lookup{Time: now, Found: make([]evtlog.Record, len(ids))}
	rejected := w.ends(&found)
	for i := range ids {
		var part rangePage
		err := part.receive(w.conn)
		var conn *ConnError
		switch {
		case errors.As(err, &conn):
			return Lookup{}, err
		case err != nil && rejected == nil:
			rejected = err
		case len(part.records) == 1:
			found.Found[i] = part.records[0]
		}
	}
	published, publishedErr := w.conn.Receive()
	trimmed, trimmedErr := w.conn.Receive()
	found.Top = evtid.Later(found.Top, publishedOf(published))
	found.Trimmed, _, _, err = firstID(trimmed)
	return found, cmp.Or(rejected, publishedErr, trimmedErr, err)
}

// ends reads the reply to XINFO STREAM.
func (w *Writer) ends(found *Lookup) error {
	info, err := w.conn.Receive()
	if isNoKey(err) {
		return nil
	}
	if err != nil {
		return err
	}
	if found.Top, err = topOf(info); err != nil {
		return w.conn.Fail(err)
	}
	if first, ok := flatMap(info)["first-entry"].([]any); ok {
		if found.First, _, _, err = firstID([]any{first}); err != nil {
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
func (w *Writer) ReceiveTime() (time.Time, error) { return next(w.conn, timeOf) }

// timeOf decodes the reply to TIME: seconds and microseconds.
func timeOf(reply any, err error) (time.Time, error) {
	var seconds, micros int64
	if err = cmp.Or(err, scan(reply, &seconds, &micros)); err != nil {
		return time.Time{}, err
	}
	return time.Unix(seconds, micros*1000), nil
}
