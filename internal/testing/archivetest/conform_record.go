package archivetest

import (
	"errors"
	"strconv"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

func (c *conform) recordsReturn() {
	var allBytes strings.Builder
	for b := range 256 {
		allBytes.WriteByte(byte(b))
	}
	var many []evtlog.Field
	for i := range 1000 {
		many = append(many, evtlog.F("field-"+strconv.Itoa(i), strconv.Itoa(i)))
	}
	bodies := [][]evtlog.Field{
		nil,
		{},
		{evtlog.F("", "")},
		{evtlog.F("name", ""), evtlog.F("", "value")},
		{evtlog.F("b", "1"), evtlog.F("a", "2"), evtlog.F("b", "3"), evtlog.F("b", "1")},
		{evtlog.F(allBytes.String(), allBytes.String())},
		{evtlog.F("nul\x00nul", "\x00"), evtlog.F("\xff\xfe", "\xc3\x28")},
		{evtlog.F("line\r\n", "$5\r\nhello\r\n"), evtlog.F("{json}", `{"a":"b"}`)},
		{evtlog.F("id", "EVTnot-an-id"), evtlog.F("id", ID(1).String())},
		{evtlog.F("größe", "9 µm — ✔")},
		many,
	}
	var want []evtlog.Record
	for i, fields := range bodies {
		want = append(want, evtlog.Record{ID: ID(2*i + 1), Fields: fields}, evtlog.Record{ID: ID(2*i + 2), Fields: fields, Unbranded: true})
	}
	w := c.append(evtid.ID{}, want[:5])
	c.append(w, want[5:])
	c.wantRecords(want)
}

// large appends the largest records there are, in one run of several MiB, and
// some that are too large.
func (c *conform) large() {
	body := strings.Repeat("0123456789abcdef", evtlog.DefaultMaxRecordBytes/16)
	most := make([]evtlog.Field, evtlog.MaxFields)
	for i := range most {
		most[i] = evtlog.F("", body[:len(body)/len(most)])
	}
	want := []evtlog.Record{{ID: ID(1), Fields: []evtlog.Field{evtlog.F("", body)}}, {ID: ID(2), Fields: most}}
	for _, r := range Records(3, 5000) {
		r.Fields = append(r.Fields, evtlog.F("body", body[r.ID.UnixMilli()%1000:][:400]))
		want = append(want, r)
	}
	w := c.append(evtid.ID{}, want)
	c.append(evtid.ID{}, want)
	c.wantRecords(want)
	for name, fields := range map[string][]evtlog.Field{
		"too many bytes":  {evtlog.F("x", body)},
		"too many fields": append(most, evtlog.F("", "")),
	} {
		_, err := c.a.Append(c.ctx, c.stream, w, []evtlog.Record{{ID: ID(6000), Fields: fields}})
		if !errors.Is(err, archive.ErrRejected) || !strings.Contains(err.Error(), ID(6000).String()) {
			c.Errorf("Append of a record with %s: error %v; want one that wraps ErrRejected and names the record", name, err)
		}
	}
	c.wantWatermark(w)
}

// edgeIDs appends the first id there is, which is not the zero ID, and the last.
func (c *conform) edgeIDs() {
	first, last := evtid.ID{}.Next(), evtid.Max
	want := []evtlog.Record{{ID: first, Fields: Records(1, 1)[0].Fields}, {ID: first.Next()}, {ID: last.Prev()}, {ID: last}}
	w := c.append(evtid.ID{}, want[:1])
	c.wantWatermark(first)
	c.wantRecords(want[:1])
	c.append(w, want[1:])
	c.wantWatermark(last)
	c.wantRecords(want)
	c.wantRange(c.stream, archive.Range{To: first}, want[:1])
	c.wantRange(c.stream, archive.Range{After: first, To: last.Prev()}, want[1:3])
	c.wantRange(c.stream, archive.Range{After: last.Prev(), To: last, Reverse: true}, want[3:])
	c.wantRange(c.stream, archive.Range{After: last, To: last}, nil)
}
