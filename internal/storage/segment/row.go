// Package segment is the format of the objects in a bucket: Parquet files, each with one range of
// one stream. docs/formats/segment.md describes them.
//
// Read row.go first: it turns a record into a row and back. encode.go writes a file, decode.go
// reads parts of one, page.go decodes its pages, and name.go names it.
package segment

import (
	"errors"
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

type columnsOfFile struct {
	ID     string            `parquet:"id,delta"`
	Time   int64             `parquet:"time,timestamp(millisecond),delta"`
	Key    string            `parquet:"key,optional"`
	Type   string            `parquet:"type,optional"`
	Data   string            `parquet:"data,optional,json"`
	Fields map[string]string `parquet:"fields"`
	Raw    [][]byte          `parquet:"raw,list"`
	Layout string            `parquet:"layout"`
}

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

// The layout has a letter for each field of a record, which names the column that holds it.
const (
	inKey    = 'k'
	inType   = 't'
	inData   = 'd'
	inFields = 'f'
	inRaw    = 'r'
	// repaired is a JSON event with a lone surrogate. It is in raw, and data has a copy without that.
	repaired = 's'
	// unbranded stands for no field, but for [evtlog.Record.Unbranded].
	unbranded = 'u'
)

// columns has the values of each text column that are not null, of one row or of many.
type columns [columnCount][]string

func (c *columns) push(column int, value string) { c[column] = append(c[column], value) }

func (c *columns) pop(column int) string {
	value := c[column][0]
	c[column] = c[column][1:]
	return value
}

// set spreads one record over the columns.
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

// pushEvent adds a JSON event, and returns its letter.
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

// withoutLoneSurrogates replaces each escape of half a character in valid JSON by that of U+FFFD.
// Go accepts such an escape, but DuckDB rejects the whole file for it.
func withoutLoneSurrogates(event string) string {
	const size = len(`\ufffd`)
	var out []byte
	for at := 0; ; {
		next := strings.IndexByte(event[at:], '\\')
		if next < 0 {
			break
		}
		at += next
		switch r := escaped(event[at:]); {
		case !utf16.IsSurrogate(r):
			at += 2
		case utf16.DecodeRune(r, escaped(event[at+size:])) != utf8.RuneError:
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

// escaped returns the number of the escape \uXXXX with which a part of valid JSON begins, or 0.
func escaped(text string) rune {
	if !strings.HasPrefix(text, `\u`) {
		return 0
	}
	n, _ := strconv.ParseUint(text[2:6], 16, 16)
	return rune(n)
}

// rowBuilder turns records into rows. The writer copies a row, so all rows share their memory.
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

// fitLayouts reports whether each column has as many values as the layouts name.
func (c *columns) fitLayouts() bool {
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

// appendRecords empties the columns, and appends the records that match.
func (c *columns) appendRecords(records []evtlog.Record, q Query) ([]evtlog.Record, error) {
	if !c.fitLayouts() {
		return nil, errors.New("its columns do not fit each other")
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
		return id, fmt.Errorf("%.20q is no id", text)
	}
	return id, nil
}
