// Package recordjson is the JSON form of events and records that the command line, HTTP
// and the console share. docs/formats/json.md describes it.
//
// The package does no I/O.
package recordjson

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/jsonscan"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

const timeLayout = "2006-01-02T15:04:05.000Z07:00"

// Record is a record as it is printed. Embed it to add members, and encode it without
// escaping HTML, which would change Data.
type Record struct {
	ID evtid.ID `json:"id"`
	At string   `json:"at"`
	// Key is [evtlog.Record.Key], if it is text.
	Key string `json:"key,omitempty"`
	// Data is the first field "data", if it is JSON.
	Data json.RawMessage `json:"data,omitempty"`
	// Fields is an object of the other fields, in their order. A name may repeat.
	Fields json.RawMessage `json:"fields,omitempty"`
	// Binary replaces Fields if a name or value is not UTF-8.
	Binary [][2][]byte `json:"fields_base64,omitempty"`
}

// Of returns the printed form of r. It does not modify r's fields.
func Of(r evtlog.Record) Record {
	key, rest := cutKey(r.Fields)
	data, rest := CutEvent(rest)
	out := Record{ID: r.ID, At: r.ID.Time().Format(timeLayout), Key: key, Data: []byte(data)}
	switch {
	case slices.ContainsFunc(rest, isBinary):
		out.Binary = binaryPairs(rest)
	case len(rest) > 0:
		out.Fields = wire.AppendFields(nil, rest)
	}
	return out
}

// Append appends the printed form of r to dst, without a line break. It writes the bytes that
// encoding/json writes for Of(r), but scans the event only once.
func Append(dst []byte, r evtlog.Record) []byte {
	key, rest := cutKey(r.Fields)
	event, rest := CutEvent(rest)
	dst = append(dst, `{"id":"`...)
	dst = r.ID.AppendTo(dst)
	dst = append(dst, `","at":"`...)
	dst = r.ID.Time().AppendFormat(dst, timeLayout)
	dst = append(dst, '"')
	if key != "" {
		dst = append(dst, `,"key":`...)
		dst = appendString(dst, key)
	}
	if event != "" {
		dst = append(dst, `,"data":`...)
		dst = append(dst, event...)
	}
	switch {
	case slices.ContainsFunc(rest, isBinary):
		pairs, _ := json.Marshal(binaryPairs(rest)) // bytes always have a JSON form
		dst = append(dst, `,"fields_base64":`...)
		dst = append(dst, pairs...)
	case len(rest) > 0:
		dst = append(dst, `,"fields":`...)
		dst = wire.AppendFields(dst, rest)
	}
	return append(dst, '}')
}

// CutEvent returns the JSON event of a record without white space, and its other fields. event is "" if the
// first field "data" is missing or is not JSON.
func CutEvent(fields []evtlog.Field) (event string, rest []evtlog.Field) {
	i := indexOf(fields, evtlog.DataField)
	if i < 0 || !utf8.ValidString(fields[i].Value) {
		return "", fields
	}
	event, ok := jsonscan.Compact(fields[i].Value)
	if !ok {
		return "", fields
	}
	return event, without(fields, i)
}

// cutKey returns the key of a record, and its other fields. key is "" if it is missing or is not text.
func cutKey(fields []evtlog.Field) (key string, rest []evtlog.Field) {
	i := indexOf(fields, evtlog.KeyField)
	if i < 0 || evtlog.CheckKey(fields[i].Value) != nil || !utf8.ValidString(fields[i].Value) {
		return "", fields
	}
	return fields[i].Value, without(fields, i)
}

// appendString appends text as a JSON string.
func appendString(dst []byte, text string) []byte {
	if !strings.ContainsFunc(text, mayNeedEscape) {
		dst = append(dst, '"')
		dst = append(dst, text...)
		return append(dst, '"')
	}
	buf := bytes.NewBuffer(dst)
	enc := json.NewEncoder(buf)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(text) // a string always has a JSON form
	return bytes.TrimSuffix(buf.Bytes(), []byte("\n"))
}

func mayNeedEscape(r rune) bool { return r < ' ' || r > '~' || r == '"' || r == '\\' }

func indexOf(fields []evtlog.Field, name string) int {
	return slices.IndexFunc(fields, func(f evtlog.Field) bool { return f.Name == name })
}

// without returns all fields but one. It does not modify fields.
func without(fields []evtlog.Field, i int) []evtlog.Field {
	if i == 0 {
		return fields[1:]
	}
	return slices.Concat(fields[:i], fields[i+1:])
}

func binaryPairs(fields []evtlog.Field) (pairs [][2][]byte) {
	for _, f := range fields {
		pairs = append(pairs, [2][]byte{[]byte(f.Name), []byte(f.Value)})
	}
	return pairs
}

func isBinary(f evtlog.Field) bool { return !utf8.ValidString(f.Name) || !utf8.ValidString(f.Value) }
