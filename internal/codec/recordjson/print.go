// Package recordjson converts records to and from the JSON format that the command line, the HTTP
// API and the console share. docs/reference/http-api.md specifies the format.
//
// An event is the JSON value in a record's "data" field. A record is an object that contains the
// event together with its ID, key and other fields.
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

// Record is the JSON representation of an [evtlog.Record]. Embed it in a struct to add members.
// Disable HTML escaping when encoding it, because escaping would alter Data.
type Record struct {
	ID evtid.ID `json:"id"`
	At string   `json:"at"`
	// Key is the record's key, if the key is valid UTF-8.
	Key string `json:"key,omitempty"`
	// Data is the value of the first "data" field, if that value is valid JSON.
	Data json.RawMessage `json:"data,omitempty"`
	// Fields is an object that contains the remaining fields in order. It may have duplicate names.
	Fields json.RawMessage `json:"fields,omitempty"`
	// Binary replaces Fields if a name or value is not UTF-8.
	Binary [][2][]byte `json:"fields_base64,omitempty"`
}

// Of returns the JSON representation of r. It does not modify r's fields.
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

// Append appends the JSON encoding of r to dst, without a newline. The output is the same as
// encoding Of(r) with encoding/json, but Append scans the event only once.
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
		pairs, _ := json.Marshal(binaryPairs(rest)) // byte slices always encode
		dst = append(dst, `,"fields_base64":`...)
		dst = append(dst, pairs...)
	case len(rest) > 0:
		dst = append(dst, `,"fields":`...)
		dst = wire.AppendFields(dst, rest)
	}
	return append(dst, '}')
}

// CutEvent splits fields into the compacted JSON event and the remaining fields. If the first
// "data" field is missing or is not valid JSON, CutEvent returns "" and all the fields.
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

// cutKey splits fields into the record's key and the remaining fields. If the key is missing,
// invalid or not UTF-8, cutKey returns "" and all the fields.
func cutKey(fields []evtlog.Field) (key string, rest []evtlog.Field) {
	i := indexOf(fields, evtlog.KeyField)
	if i < 0 {
		return "", fields
	}
	printable := evtlog.CheckKey(fields[i].Value) == nil && utf8.ValidString(fields[i].Value)
	if !printable {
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
	_ = enc.Encode(text) // strings always encode
	return bytes.TrimSuffix(buf.Bytes(), []byte("\n"))
}

func mayNeedEscape(r rune) bool { return r < ' ' || r > '~' || r == '"' || r == '\\' }

func indexOf(fields []evtlog.Field, name string) int {
	return slices.IndexFunc(fields, func(f evtlog.Field) bool { return f.Name == name })
}

// without returns fields with element i removed. It does not modify fields.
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
