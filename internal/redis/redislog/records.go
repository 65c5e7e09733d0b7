package redislog

import (
	"bytes"
	"errors"
	"strconv"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
)

// goneBody is stored in the id field of a catch-up stream's entry as a placeholder, if the body was
// already deleted or was too large for a script to move. It must match scripts/lib/missed.lua.
const goneBody = "gone"

// Entry is one entry of a stream as a group reads it.
type Entry struct {
	evtlog.Record
	// Raw is set instead of Record.ID for a foreign entry, whose entry ID is not a valid record ID.
	Raw string
	// Missing is true if the entry is pending but its body has left the
	// stream: it was trimmed. The archive may have it.
	Missing bool
	// Stored is the value of the entry's leading id field if that value does not match the entry
	// ID. The field then remains in Fields.
	Stored string
}

// idAtOrBelow returns the largest record ID at or below an entry ID, or the zero ID
// if the entry ID is below all of them. It accepts the short forms of Redis ("5", "0").
func idAtOrBelow(entry string) (evtid.ID, error) {
	ms, tail, ok := cutPosition(entry)
	if !ok {
		return evtid.ID{}, protocolError("malformed entry ID")
	}
	return evtid.AtOrBelow(ms, tail), nil
}

// LessEntry compares two entry IDs as the server writes them. "" is below all.
func LessEntry(a, b string) bool {
	aMillis, aSeq, _ := cutPosition(a)
	bMillis, bSeq, ok := cutPosition(b)
	return ok && (a == "" || aMillis < bMillis || aMillis == bMillis && aSeq < bSeq)
}

// cutPosition splits "<ms>-<seq>" or "<ms>".
func cutPosition(entry string) (ms, seq uint64, ok bool) {
	first, second, paired := strings.Cut(entry, "-")
	ms, err := strconv.ParseUint(first, 10, 64)
	if err != nil {
		return 0, 0, false
	}
	if !paired {
		return ms, 0, true
	}
	seq, err = strconv.ParseUint(second, 10, 64)
	return ms, seq, err == nil
}

// The functions below encode and decode RESP directly. With redigo's interface values, an append
// would need 10 allocations instead of none, and reading an entry over 20 instead of 2.

// sendRecord buffers an XADD. head contains the command's name and the arguments before the ID.
func (s *session) sendRecord(head []string, id evtid.ID, fields []evtlog.Field) {
	s.SendEncoded(func(out []byte) []byte { return appendRecord(out, head, id, fields) })
}

// sendCopy buffers an XADD that copies an archived record to an existing stream.
func (s *session) sendCopy(key string, r evtlog.Record) {
	if r.Unbranded {
		s.send(append(command{"XADD", key, "NOMKSTREAM", r.ID.Entry()}, originalBody(r)...))
		return
	}
	s.sendRecord([]string{"XADD", key, "NOMKSTREAM"}, r.ID, r.Fields)
}

// originalBody returns the names and values with which a record was first added to Redis. If another
// client wrote the record without a matching id field, a copy must not gain that field either.
func originalBody(r evtlog.Record) []any {
	body := make([]any, 0, 2+2*len(r.Fields))
	if !r.Unbranded {
		body = append(body, evtlog.IDField, r.ID.String())
	}
	for _, f := range r.Fields {
		body = append(body, f.Name, f.Value)
	}
	return body
}

func appendRecord(out []byte, head []string, id evtid.ID, fields []evtlog.Field) []byte {
	out = appendLength(out, '*', len(head)+3+2*len(fields))
	for _, word := range head {
		out = appendBulk(out, word)
	}
	return appendEntry(out, id, fields)
}

// appendEntry appends the words of an XADD from the ID on.
func appendEntry(out []byte, id evtid.ID, fields []evtlog.Field) []byte {
	var buf [24]byte
	out = appendBulk(out, id.AppendEntry(buf[:0]))
	out = appendBulk(append(out, "$2\r\n"+evtlog.IDField+"\r\n"...), id.AppendTo(buf[:0]))
	for _, f := range fields {
		out = appendBulk(appendBulk(out, f.Name), f.Value)
	}
	return out
}

// appendAck appends the XACK of entries.
func appendAck(out []byte, key, group string, entries ackList) []byte {
	out = appendBulk(appendLength(out, '*', 3+entries.len()), "XACK")
	out = appendBulk(appendBulk(out, key), group)
	var buf [24]byte
	for _, id := range entries.ids {
		out = appendBulk(out, id.AppendEntry(buf[:0]))
	}
	for _, raw := range entries.raw {
		out = appendBulk(out, raw)
	}
	return out
}

// encoded is a RESP-encoded sequence of command arguments.
type encoded struct {
	bytes []byte
	words int
}

func (e *encoded) add(words ...string) {
	for _, word := range words {
		e.bytes = appendBulk(e.bytes, word)
	}
	e.words += len(words)
}

func appendBulk[T string | []byte](out []byte, word T) []byte {
	return append(append(appendLength(out, '$', len(word)), word...), '\r', '\n')
}

func appendLength(out []byte, kind byte, n int) []byte {
	switch {
	case n < 10:
		return append(out, kind, '0'+byte(n), '\r', '\n')
	case n < 100:
		return append(out, kind, '0'+byte(n/10), '0'+byte(n%10), '\r', '\n')
	}
	return append(strconv.AppendInt(append(out, kind), int64(n), 10), '\r', '\n')
}

// hasReceipt reports whether b starts with a complete, short bulk string, as in a successful XADD
// reply.
func hasReceipt(b []byte) bool {
	return len(b) > 0 && b[0] == '$' && bytes.Count(b[:min(len(b), 64)], []byte{'\n'}) >= 2
}

// scanReceipt scans the reply to the XADD of id.
func scanReceipt(in *redisconn.Scanner, id evtid.ID) {
	var buf [24]byte
	want := id.AppendEntry(buf[:0])
	if in.Length('$') != len(want) || !bytes.Equal(takeText(in, len(want)), want) {
		in.Fail("the reply to the append of " + id.Entry() + " contains a different ID")
	}
}

func takeText(in *redisconn.Scanner, n int) []byte {
	start, end := in.Text(n)
	return in.Take()[start:end]
}

// scanStreams parses "[[key, [entry, …]], …]" and appends the entries to dst. Entries from the
// Redis key catchUp get the source [evtlog.Archived].
func scanStreams(in *redisconn.Scanner, dst []Entry, catchUp string) []Entry {
	for streams := in.Length('*'); streams > 0 && in.Err() == nil; streams-- {
		if in.Length('*') != 2 {
			in.Fail("expected a pair of stream key and entries")
		}
		isCatchUp := string(takeText(in, in.Length('$'))) == catchUp
		for n := in.Length('*'); n > 0 && in.Err() == nil; n-- {
			e := scanEntry(in)
			if isCatchUp {
				e.Source = evtlog.Archived
			}
			dst = append(dst, e)
		}
	}
	return dst
}

// scanEntry scans "[id, [name, value, …]]".
func scanEntry(in *redisconn.Scanner) (e Entry) {
	if in.Length('*') != 2 {
		in.Fail("expected a pair of entry ID and body")
	}
	position := takeText(in, in.Length('$'))
	id, err := evtid.ParseEntry(position)
	e.ID = id
	isValid := err == nil && !id.IsZero()
	if errors.Is(err, evtid.ErrOverflow) {
		e.Raw = string(position)
	} else if !isValid {
		in.Fail("malformed entry ID")
	}
	n := in.Length('*')
	if n%2 == 1 {
		in.Fail("expected pairs of field name and value")
	}
	offsets := make([]int, 0, 64) // start and end of each name and value
	for i := 0; i < n && in.Err() == nil; i++ {
		start, end := in.Text(in.Length('$'))
		offsets = append(offsets, start, end)
	}
	e.Missing = n < 0
	if !e.Missing && in.Err() == nil {
		e.setBody(in.Take(), offsets)
	}
	return e
}

// setBody sets the fields, without a leading id field that agrees with the position.
func (e *Entry) setBody(b []byte, offsets []int) {
	var stored []byte
	if len(offsets) > 0 && string(b[offsets[0]:offsets[1]]) == evtlog.IDField {
		stored = b[offsets[2]:offsets[3]]
	}
	var buf [evtid.Len]byte
	switch {
	case !e.ID.IsZero() && bytes.Equal(stored, e.ID.AppendTo(buf[:0])):
		e.Fields = makeFields(b, offsets[4:])
	case string(stored) == goneBody:
		e.Missing = true
	default:
		e.Fields, e.Unbranded, e.Stored = makeFields(b, offsets), true, string(stored)
	}
}

// makeFields copies the names and values out of the read buffer with a single string allocation.
// offsets contains the start and end of each name and value in b.
func makeFields(b []byte, offsets []int) []evtlog.Field {
	if len(offsets) == 0 {
		return nil
	}
	base := offsets[0]
	text := string(b[base:offsets[len(offsets)-1]])
	fields := make([]evtlog.Field, len(offsets)/4)
	for i := range fields {
		m := offsets[4*i : 4*i+4]
		fields[i] = evtlog.Field{Name: text[m[0]-base : m[1]-base], Value: text[m[2]-base : m[3]-base]}
	}
	return fields
}
