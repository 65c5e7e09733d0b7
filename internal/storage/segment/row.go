// Package segment encodes, decodes and names the Parquet files that package archive/history stores
// in a bucket. Each file, called a segment, holds a contiguous range of one stream's records, one
// record per row.
//
// The columns are designed for SQL queries, but decoding always restores a record's fields exactly,
// including their order. Rows are arranged in stripes (see [Stripe]), so that both sequential reads
// and reads by key can fetch only part of a file. The footer and every row group have a checksum,
// which is verified before decoding.
//
// docs/contributing/formats/segment.md specifies the format.
package segment

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/parquet-go/parquet-go"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/jsonscan"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// parquetSchema defines the columns of a segment.
type parquetSchema struct {
	ID     string            `parquet:"id,delta"`
	Time   int64             `parquet:"time,timestamp(millisecond),delta"`
	Key    string            `parquet:"key,optional"`
	Type   string            `parquet:"type,optional"`
	Data   string            `parquet:"data,optional,json"`
	Fields map[string]string `parquet:"fields"`
	Raw    [][]byte          `parquet:"raw,list"`
	Layout string            `parquet:"layout"`
}

// Indexes of the leaf columns. The map Fields is stored as columnName and columnValue.
const (
	columnID = iota
	columnTime
	columnKey
	columnType
	columnData
	columnName
	columnValue
	columnRaw
	columnLayout
	columnCount
)

// The layout column holds one letter per field of the record, in the original order. The letter
// identifies the column that stores the field.
const (
	inKey    = 'k'
	inType   = 't'
	inData   = 'd'
	inFields = 'f'
	inRaw    = 'r'
	// repaired marks a JSON event that contains a lone UTF-16 surrogate. The raw column stores the
	// original, and the data column stores a sanitised copy.
	repaired = 's'
	// unbranded does not describe a field. It records that [evtlog.Record.Unbranded] is set.
	unbranded = 'u'
)

// columns holds the non-null values of each string column, for one or more rows.
type columns [columnCount][]string

func (c *columns) push(column int, value string) { c[column] = append(c[column], value) }

func (c *columns) pop(column int) string {
	value := c[column][0]
	c[column] = c[column][1:]
	return value
}

// set replaces the content of c with the fields of one record.
func (c *columns) set(r evtlog.Record) {
	for i := range c {
		c[i] = c[i][:0]
	}
	layout := make([]byte, 0, 32)
	for i, f := range r.Fields {
		repeated := slices.ContainsFunc(r.Fields[:i], func(g evtlog.Field) bool { return g.Name == f.Name })
		switch {
		case repeated || wire.IsReserved(f) || !utf8.ValidString(f.Name) || !utf8.ValidString(f.Value):
			layout = append(layout, inRaw)
			c.push(columnRaw, f.Name)
			c.push(columnRaw, f.Value)
		case f.Name == evtlog.KeyField && r.Key() != "":
			layout = append(layout, inKey)
			c.push(columnKey, f.Value)
		case f.Name == evtlog.TypeField && f.Value != "":
			layout = append(layout, inType)
			c.push(columnType, f.Value)
		case f.Name == evtlog.DataField && jsonscan.Valid(f.Value):
			layout = append(layout, c.pushEvent(f.Value))
		default:
			layout = append(layout, inFields)
			c.push(columnName, f.Name)
			c.push(columnValue, f.Value)
		}
	}
	if r.Unbranded {
		layout = append(layout, unbranded)
	}
	c.push(columnLayout, string(layout))
}

// pushEvent adds a JSON event and returns its layout letter.
func (c *columns) pushEvent(event string) byte {
	strict := withoutLoneSurrogates(event)
	c.push(columnData, strict)
	if strict == event {
		return inData
	}
	c.push(columnRaw, evtlog.DataField)
	c.push(columnRaw, event)
	return repaired
}

// withoutLoneSurrogates replaces each unpaired surrogate escape in valid JSON with \ufffd. Go
// accepts such an escape, but it makes DuckDB reject the whole file.
func withoutLoneSurrogates(event string) string {
	const size = len(`\ufffd`)
	var out []byte
	for at := 0; ; {
		next := strings.IndexByte(event[at:], '\\')
		if next < 0 {
			break
		}
		at += next
		switch r := parseUnicodeEscape(event[at:]); {
		case !utf16.IsSurrogate(r):
			at += 2
		case utf16.DecodeRune(r, parseUnicodeEscape(event[at+size:])) != utf8.RuneError:
			at += 2 * size
		default:
			if out == nil {
				out = []byte(event)
			}
			at += copy(out[at:], `\ufffd`)
		}
	}
	if out == nil {
		return event
	}
	return string(out)
}

// parseUnicodeEscape returns the value of the \uXXXX escape at the start of text, or 0 if there is
// none. text must be a suffix of valid JSON.
func parseUnicodeEscape(text string) rune {
	if !strings.HasPrefix(text, `\u`) {
		return 0
	}
	n, _ := strconv.ParseUint(text[2:6], 16, 16)
	return rune(n)
}

// A rowBuilder converts records into Parquet rows. It reuses its buffers, which is safe because the
// Parquet writer copies each row.
type rowBuilder struct {
	columns columns
	row     parquet.Row
	text    []byte
}

// build returns the row of a record. It is valid until the next call.
func (b *rowBuilder) build(r evtlog.Record) parquet.Row {
	b.columns.set(r)
	b.text = r.ID.AppendTo(b.text[:0])
	b.row = append(b.row[:0], parquet.ByteArrayValue(b.text).Level(0, 0, columnID), parquet.Int64Value(r.ID.UnixMilli()).Level(0, 0, columnTime))
	for column := columnKey; column < columnLayout; column++ {
		if len(b.columns[column]) == 0 {
			b.row = append(b.row, parquet.NullValue().Level(0, 0, column))
		}
		for i, value := range b.columns[column] {
			b.row = append(b.row, b.value(value).Level(min(i, 1), 1, column))
		}
	}
	b.row = append(b.row, b.value(b.columns[columnLayout][0]).Level(0, 0, columnLayout))
	return b.row
}

func (b *rowBuilder) value(text string) parquet.Value {
	b.text = append(b.text, text...)
	return parquet.ByteArrayValue(b.text[len(b.text)-len(text):])
}

// matchLayouts reports whether each column contains exactly as many values as the layout letters
// require.
func (c *columns) matchLayouts() bool {
	var letters [256]int
	for _, layout := range c[columnLayout] {
		for _, letter := range []byte(layout) {
			letters[letter]++
		}
	}
	return len(c[columnID]) == len(c[columnLayout]) &&
		len(c[columnKey]) == letters[inKey] &&
		len(c[columnType]) == letters[inType] &&
		len(c[columnData]) == letters[inData]+letters[repaired] &&
		len(c[columnName]) == letters[inFields] &&
		len(c[columnValue]) == letters[inFields] &&
		len(c[columnRaw]) == 2*(letters[inRaw]+letters[repaired])
}

// appendRecords consumes the columns, and appends the reassembled records that match q.
func (c *columns) appendRecords(records []evtlog.Record, q Query) ([]evtlog.Record, error) {
	if !c.matchLayouts() {
		return nil, errColumns
	}
	fields := make([]evtlog.Field, 0, len(c[columnKey])+len(c[columnType])+len(c[columnData])+len(c[columnName])+len(c[columnRaw])/2)
	for _, layout := range c[columnLayout] {
		id, err := parseID(c.pop(columnID))
		if err != nil {
			return nil, err
		}
		r := evtlog.Record{ID: id, Source: evtlog.Archived}
		for _, letter := range layout {
			switch letter {
			case inKey:
				fields = append(fields, evtlog.F(evtlog.KeyField, c.pop(columnKey)))
			case inType:
				fields = append(fields, evtlog.F(evtlog.TypeField, c.pop(columnType)))
			case inData:
				fields = append(fields, evtlog.F(evtlog.DataField, c.pop(columnData)))
			case inFields:
				fields = append(fields, evtlog.F(c.pop(columnName), c.pop(columnValue)))
			case inRaw:
				fields = append(fields, evtlog.F(c.pop(columnRaw), c.pop(columnRaw)))
			case repaired:
				c.pop(columnData)
				fields = append(fields, evtlog.F(c.pop(columnRaw), c.pop(columnRaw)))
			case unbranded:
				r.Unbranded = true
			}
		}
		r.Fields = slices.Clip(fields)
		fields = fields[len(fields):]
		if q.Matches(r) {
			records = append(records, r)
		}
	}
	return records, nil
}

func parseID(text string) (evtid.ID, error) {
	id, err := evtid.Parse(text)
	if err != nil {
		return id, fmt.Errorf("invalid ID %.20q", text)
	}
	return id, nil
}
