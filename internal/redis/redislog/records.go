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

// goneBody is the id field of an entry of a late stream whose body was gone before it was
// moved there, or is too large for a script. The scripts know it, too.
const goneBody = "gone"

// Entry is one entry of a stream as a group reads it.
type Entry struct {
	evtlog.Record
	// Raw is the entry id if that is no EVT id: another program added the entry. Then
	// Record.ID is zero. Otherwise Raw is "".
	Raw string
	// Missing is true if the entry is pending but its body has left the
	// stream: it was trimmed. The archive may have it.
	Missing bool
	// Stored is the value of a leading id field that disagrees with the
	// position, else "". The field is then also kept in Fields.
	Stored string
}

// idAtOrBelow returns the largest EVT id at or below an entry id, or the zero ID
// if the entry id is below all of them. It accepts the short forms of Redis ("5", "0").
func idAtOrBelow(entry string) (evtid.ID, error) {
	ms, tail, ok := cutPosition(entry)
	if !ok {
		return evtid.ID{}, protocolError("an entry's id is not one")
	}
	return evtid.AtOrBelow(ms, tail), nil
}

// LessEntry compares two entry ids as the server writes them. "" is below all.
func LessEntry(a, b string) bool {
	aMillis, aSeq, _ := cutPosition(a)
	bMillis, bSeq, ok := cutPosition(b)
	return ok && (a == "" || aMillis < bMillis || aMillis == bMillis && aSeq < bSeq)
}

// cutPosition splits "<ms>-<seq>" or "<ms>".
func cutPosition(entry string) (ms, seq uint64, ok bool) {
	first, second, paired := strings.Cut(entry, "-")
	ms, err := strconv.ParseUint(first, 10, 64)
	if err != nil || !paired {
		return ms, 0, err == nil
	}
	seq, err = strconv.ParseUint(second, 10, 64)
	return ms, seq, err == nil
}

// The code below converts records by hand. Through redigo's interface values, an append takes 10
// allocations instead of none, and an entry over 20 instead of 2.

// sendRecord buffers an XADD. head has its words before the id.
func (s *session) sendRecord(head []string, id evtid.ID, fields []evtlog.Field) {
	s.SendEncoded(func(out []byte) []byte { return appendRecord(out, head, id, fields) })
}

func appendRecord(out []byte, head []string, id evtid.ID, fields []evtlog.Field) []byte {
	out = appendLength(out, '*', len(head)+3+2*len(fields))
	for _, word := range head {
		out = appendBulk(out, word)
	}
	return appendEntry(out, id, fields)
}

// appendEntry appends the words of an XADD from the id on.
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

// encoded is a part of a command.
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

// hasReceipt reports whether b begins with both lines of a short string.
func hasReceipt(b []byte) bool {
	return len(b) > 0 && b[0] == '$' && bytes.Count(b[:min(len(b), 64)], []byte{'\n'}) >= 2
}

// scanReceipt scans the reply to the XADD of id.
func scanReceipt(in *redisconn.Scanner, id evtid.ID) {
	var buf [24]byte
	want := id.AppendEntry(buf[:0])
	if in.Length('$') != len(want) || !bytes.Equal(takeText(in, len(want)), want) {
		in.Fail("the reply to the append of " + id.Entry() + " is not that id")
	}
}

func takeText(in *redisconn.Scanner, n int) []byte {
	start, end := in.Text(n)
	return in.Take()[start:end]
}

// scanStreams scans "[[key, [entry, …]], …]" and appends the entries to dst. Those of the key late
// have the source [evtlog.Archived].
func scanStreams(in *redisconn.Scanner, dst []Entry, late string) []Entry {
	for streams := in.Length('*'); streams > 0 && in.Err() == nil; streams-- {
		if in.Length('*') != 2 {
			in.Fail("a stream's part is not a pair of key and entries")
		}
		isLate := string(takeText(in, in.Length('$'))) == late
		for n := in.Length('*'); n > 0 && in.Err() == nil; n-- {
			e := scanEntry(in)
			if isLate {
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
		in.Fail("an entry is not a pair of id and body")
	}
	position := takeText(in, in.Length('$'))
	id, err := evtid.ParseEntry(position)
	e.ID = id
	if errors.Is(err, evtid.ErrOverflow) {
		e.Raw = string(position)
	} else if err != nil || id.IsZero() {
		in.Fail("an entry id is malformed")
	}
	n := in.Length('*')
	if n%2 == 1 {
		in.Fail("an entry's body is not pairs of name and value")
	}
	marks := make([]int, 0, 64) // start and end of each name and value
	for i := 0; i < n && in.Err() == nil; i++ {
		start, end := in.Text(in.Length('$'))
		marks = append(marks, start, end)
	}
	e.Missing = n < 0
	if !e.Missing && in.Err() == nil {
		e.setBody(in.Take(), marks)
	}
	return e
}

// setBody sets the fields, without a leading id field that agrees with the position.
func (e *Entry) setBody(b []byte, marks []int) {
	var stored []byte
	if len(marks) > 0 && string(b[marks[0]:marks[1]]) == evtlog.IDField {
		stored = b[marks[2]:marks[3]]
	}
	var buf [evtid.Len]byte
	switch {
	case !e.ID.IsZero() && bytes.Equal(stored, e.ID.AppendTo(buf[:0])):
		e.Fields = makeFields(b, marks[4:])
	case string(stored) == goneBody:
		e.Missing = true
	default:
		e.Fields, e.Unbranded, e.Stored = makeFields(b, marks), true, string(stored)
	}
}

// makeFields copies the words out of the read buffer: all of them in one string,
// the protocol's bytes between them included, and the fields are parts of it.
func makeFields(b []byte, marks []int) []evtlog.Field {
	if len(marks) == 0 {
		return nil
	}
	base := marks[0]
	text := string(b[base:marks[len(marks)-1]])
	fields := make([]evtlog.Field, len(marks)/4)
	for i := range fields {
		m := marks[4*i : 4*i+4]
		fields[i] = evtlog.Field{Name: text[m[0]-base : m[1]-base], Value: text[m[2]-base : m[3]-base]}
	}
	return fields
}
