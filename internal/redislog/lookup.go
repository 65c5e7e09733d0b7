package redislog

import (
	"cmp"
	"errors"
	"time"

	"github.com/gomodule/redigo/redis"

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
	// Trimmed is the result of Log.Trimmed.
	Trimmed evtid.ID
	// Found has one record for each id of the call, in that order. It is the zero Record
	// if the stream has no entry with that id.
	Found []evtlog.Record
}

// Lookup reads the stream's top and then the entries at ids, in one round trip.
// Every earlier answer must have been read.
//
// If an id is absent and not above the top, it will never be in the stream. If it is
// absent and above the top, it may still be added: a command that was sent on a former
// connection can be executed after the lookup.
func (w *Writer) Lookup(ids ...evtid.ID) (Lookup, error) {
	key := w.log.stream.Key()
	w.Time()
	w.w.encode("XINFO", "STREAM", key)
	for _, id := range ids {
		entry := id.Entry()
		w.w.encode("XRANGE", key, entry, entry)
	}
	w.w.encode("GET", w.log.stream.Archived())
	w.w.encode("XREVRANGE", w.log.stream.Trimmed(), "+", "-", "COUNT", "1")
	if err := w.w.flush(w.opLookup, 0); err != nil {
		return Lookup{}, err
	}
	now, err := w.ReceiveTime()
	if err != nil {
		return Lookup{}, err
	}
	found := Lookup{Time: now, Found: make([]evtlog.Record, len(ids))}
	refused := w.ends(&found)
	for i := range ids {
		var part rangePage
		err := part.receive(w.w, w.opLookup)
		var conn *ConnError
		switch {
		case errors.As(err, &conn):
			return Lookup{}, err
		case err != nil && refused == nil:
			refused = err
		case len(part.records) == 1:
			found.Found[i] = part.records[0]
		}
	}
	published, publishedErr := w.w.value(w.opLookup)
	trimmed, trimmedErr := w.w.value(w.opLookup)
	found.Top = evtid.Later(found.Top, publishedOf(published))
	found.Trimmed, _, _, err = firstID(trimmed)
	return found, cmp.Or(refused, publishedErr, trimmedErr, err)
}

// ends reads the answer to XINFO STREAM.
func (w *Writer) ends(found *Lookup) error {
	info, err := w.w.value(w.opLookup)
	if isNoKey(err) {
		return nil
	}
	if err != nil {
		return err
	}
	if found.Top, err = topOf(info); err != nil {
		return w.w.fail(w.opLookup, err)
	}
	if first, ok := flatMap(info)["first-entry"].([]any); ok {
		if found.First, _, _, err = firstID([]any{first}); err != nil {
			return w.w.fail(w.opLookup, err)
		}
	}
	return nil
}

// Time encodes a question for the server's clock, which ReceiveTime answers.
func (w *Writer) Time() { w.w.encode("TIME") }

// ReceiveTime reads the answer of the oldest unanswered command, a Time. Errors
// are those of ReceiveAppend.
func (w *Writer) ReceiveTime() (time.Time, error) {
	reply, err := w.w.value(opTime)
	if err != nil {
		return time.Time{}, err
	}
	now, err := timeOf(reply)
	if err != nil {
		return time.Time{}, w.w.fail(opTime, err)
	}
	return now, nil
}

// opTime is the Op of reading the server's clock.
const opTime = "TIME"

// timeOf decodes the answer to TIME: seconds and microseconds.
func timeOf(reply any) (time.Time, error) {
	parts, err := redis.Int64s(reply, nil)
	if err != nil || len(parts) != 2 {
		return time.Time{}, protocolError("the time is not seconds and microseconds")
	}
	return time.Unix(parts[0], parts[1]*1000), nil
}

// value reads any answer in redigo's terms: string, int64, []byte, []any or nil. A refusal
// is a *ServerError.
func (w *wire) value(op string) (any, error) {
	size, err := w.in.whole()
	if err != nil {
		return nil, w.fail(op, err)
	}
	v, _, err := parseValue(w.in.buffered()[:size], 0)
	if err != nil {
		return nil, w.fail(op, err)
	}
	w.in.r += size
	w.unanswered--
	if refused, ok := v.(redis.Error); ok {
		return nil, w.refused(op, string(refused))
	}
	return v, nil
}

// maxDepth bounds the recursion of parseValue; no answer comes near it.
const maxDepth = 32

// parseValue decodes the reply at the start of b, which holds all of it.
func parseValue(b []byte, depth int) (v any, size int, err error) {
	if depth > maxDepth {
		return nil, 0, protocolError("an answer nests too deep")
	}
	h, err := parseHeader(b)
	if err != nil {
		return nil, 0, err
	}
	switch h.kind {
	case '+':
		return string(h.text), h.size, nil
	case '-':
		return redis.Error(h.text), h.size, nil
	case ':':
		return h.n, h.size, nil
	case '$':
		word, err := parseBulk(b, 0)
		if err != nil || word.start == nilLen {
			return nil, h.size, err
		}
		return append([]byte{}, b[word.start:word.end]...), word.next, nil
	}
	if h.n == nilLen {
		return nil, h.size, nil
	}
	// An element takes at least three bytes, so b bounds what is allocated.
	list := make([]any, 0, min(h.n, int64(len(b)/3)))
	size = h.size
	for range h.n {
		element, n, err := parseValue(b[size:], depth+1)
		if err != nil {
			return nil, 0, err
		}
		list = append(list, element)
		size += n
	}
	return list, size, nil
}
