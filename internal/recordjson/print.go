// Package recordjson is the JSON form of events and records that the command line, HTTP
// and the console share. docs/formats/json.md describes it.
//
// The package does no I/O.
package recordjson

import (
	"bytes"
	"encoding/json"
	"slices"
	"unicode/utf8"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/feed"
)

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
	key, rest := cut(r.Fields, evtlog.KeyField, func(s string) bool { return evtlog.CheckKey(s) == nil && utf8.ValidString(s) })
	data, rest := CutEvent(rest)
	out := Record{ID: r.ID, At: r.ID.Time().Format("2006-01-02T15:04:05.000Z07:00"), Key: key, Data: []byte(data)}
	switch {
	case slices.ContainsFunc(rest, isBinary):
		for _, f := range rest {
			out.Binary = append(out.Binary, [2][]byte{[]byte(f.Name), []byte(f.Value)})
		}
	case len(rest) > 0:
		out.Fields = feed.AppendFields(nil, rest)
	}
	return out
}

// Append appends the printed form of r to dst, without a line break.
func Append(dst []byte, r evtlog.Record) []byte {
	buf := bytes.NewBuffer(dst)
	enc := json.NewEncoder(buf)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(Of(r)) // Of has checked Data, and nothing else can fail
	return bytes.TrimSuffix(buf.Bytes(), []byte("\n"))
}

// CutEvent returns the JSON event of a record and its other fields. event is "" if the
// first field "data" is missing or is not JSON.
func CutEvent(fields []evtlog.Field) (event string, rest []evtlog.Field) {
	return cut(fields, evtlog.DataField, func(s string) bool { return utf8.ValidString(s) && json.Valid([]byte(s)) })
}

// cut separates the first field of that name from the others, if its value is valid.
func cut(fields []evtlog.Field, name string, valid func(string) bool) (value string, rest []evtlog.Field) {
	i := slices.IndexFunc(fields, func(f evtlog.Field) bool { return f.Name == name })
	if i < 0 || !valid(fields[i].Value) {
		return "", fields
	}
	return fields[i].Value, slices.Concat(fields[:i], fields[i+1:])
}

func isBinary(f evtlog.Field) bool { return !utf8.ValidString(f.Name) || !utf8.ValidString(f.Value) }
