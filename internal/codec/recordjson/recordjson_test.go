package recordjson

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"pgregory.net/rapid"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

const head = `{"id":"EVT0KHTOWnGLuC","at":"2026-01-27T15:11:37.641Z"`

func printed(fields []evtlog.Field) string {
	id, _ := evtid.Parse("EVT0KHTOWnGLuC")
	return string(Append(nil, evtlog.Record{ID: id, Fields: fields}))
}

func fieldsOf(pairs ...string) (fields []evtlog.Field) {
	for pair := range slices.Chunk(pairs, 2) {
		fields = append(fields, evtlog.F(pair[0], pair[1]))
	}
	return fields
}

func TestEventIsCompactAndOtherwiseUnchanged(t *testing.T) {
	for _, event := range []string{
		`null`, `""`, `{}`, `[]`, `false`, `{"id":"o-1","a":null,"b":"null","c":{"d":[[]]}}`,
		`[18446744073709551615,-0,1.50,1E400]`, `{"b":1,"a":2,"b":3}`, `"\ud83d \u00e9\/\u0000"`, "\"<a&b> \u2028\u2029\ufffd\ufeff\"",
	} {
		fields, err := ParseEvent([]byte("\ufeff \t" + strings.ReplaceAll(event, ",", " ,\n") + "\r\n"))
		if err != nil || !slices.Equal(fields, fieldsOf("data", event)) {
			t.Errorf("%s is stored as %q, %v", event, fields, err)
		}
		text := printed(fields)
		if back, err := ParseRecord([]byte(text)); text != head+`,"data":`+event+"}" || !slices.Equal(back, fields) {
			t.Errorf("%s is printed as %s and copied as %q, %v", event, text, back, err)
		}
	}
}

func TestPrintedForm(t *testing.T) {
	for _, c := range []struct {
		fields []evtlog.Field
		want   string
	}{
		{nil, ``},
		{fieldsOf("t", "<1>", "data", "{\"a\":\n 1}", "key", "ada"), `,"key":"ada","data":{"a":1},"fields":{"t":"<1>"}`},
		{fieldsOf("b", "1", "a", "2", "b", "3"), `,"fields":{"b":"1","a":"2","b":"3"}`},
		{fieldsOf("data", "plain", "data", "1", "key", ""), `,"fields":{"data":"plain","data":"1","key":""}`},
		{fieldsOf("data", "1", "b", "\xff\x00\x80", "a", ""), `,"data":1,"fields_base64":[["Yg==","/wCA"],["YQ==",""]]`},
		{fieldsOf("data", "\"\xff\""), `,"fields_base64":[["ZGF0YQ==","Iv8i"]]`},
	} {
		if got := printed(c.fields); got != head+c.want+"}" {
			t.Errorf("%q: %s, want the members %s", c.fields, got, c.want)
		}
	}
}

// A round trip preserves all fields. The key and data fields may move to the front, but fields with
// the same name keep their order.
func TestPrintedRecordIsParsedBack(t *testing.T) {
	text := rapid.OneOf(
		rapid.SampledFrom([]string{"key", "data", "a", "", "null", `{"a":"<"}`, "\xff", "\"\xff\"", `\ud83d`}),
		rapid.Map(rapid.String(), func(s string) string { return "x" + s }),
	)
	field := rapid.Custom(func(t *rapid.T) evtlog.Field { return evtlog.F(text.Draw(t, "name"), text.Draw(t, "value")) })
	rank := map[string]int{"key": -2, "data": -1}
	sorted := func(fields []evtlog.Field) []evtlog.Field {
		return slices.SortedStableFunc(slices.Values(fields), func(a, b evtlog.Field) int { return rank[a.Name] - rank[b.Name] })
	}
	rapid.Check(t, func(t *rapid.T) {
		fields := rapid.SliceOf(field).Draw(t, "fields")
		line := printed(fields)
		back, err := ParseRecord([]byte(line))
		if err != nil || !slices.Equal(sorted(back), sorted(fields)) || printed(back) != line || strings.ContainsAny(line, "\r\n") {
			t.Fatalf("%s came back as %q, %v", line, back, err)
		}
		page, err := ParsePage([]byte("[" + line + "]"))
		if err != nil || len(page) != 1 || string(Append(nil, page[0])) != line {
			t.Fatalf("%s came back in a page as %v, %v", line, page, err)
		}
		var encoded strings.Builder
		enc := json.NewEncoder(&encoded)
		enc.SetEscapeHTML(false)
		if err := enc.Encode(Of(page[0])); err != nil || encoded.String() != line+"\n" {
			t.Fatalf("Append prints %s, but Of is encoded as %s, %v", line, &encoded, err)
		}
	})
}

func TestParseBatchOfRecords(t *testing.T) {
	for text, want := range map[string]string{
		`[{"fields":{"a":"\uD83D\ude00"},"data":[1],"key":"k"},{}]`: `[[{key k} {data [1]} {a 😀}] []]`,

		"":                                "line 1: invalid JSON at byte 1",
		"[\n{},\n{x}]":                    "line 3: invalid JSON at byte 2",
		"{}\n{}":                          "line 2: invalid JSON at byte 1",
		"[\n\"Jos\xe9\"]":                 "line 2: invalid UTF-8 at byte 5 (0xe9)",
		`[{},null]`:                       "element 2 of the array: invalid record: null is not an object",
		`{"total":1}`:                     `property "total": unknown name`,
		`{"key":null}`:                    "null is not a string",
		`{"fields":{"n":3}}`:              `property "n": 3 is not a string`,
		`{"fields":{"a":"\ufffd\ud83d"}}`: `\ud83d is half`,
		`{"fields":{"\uDE00":""}}`:        `\uDE00 is half`,
		`{"fields_base64":[["","",""]]}`:  "element 1 is not [name, value]",
		`{"fields_base64":[["!",""]]}`:    "illegal base64",
	} {
		if got := fmt.Sprint(ParseRecords([]byte(text))); !strings.Contains(got, want) {
			t.Errorf("%q: %s, want %s", text, got, want)
		}
	}
}

func FuzzParseBatch(f *testing.F) {
	for _, seed := range []string{`{"data":1}`, `[{"fields":{"a":"b"}},{}]`, `[`, "", `"x"`} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		for _, parse := range []func([]byte) ([][]evtlog.Field, error){ParseEvents, ParseRecords} {
			batch, err := parse(text)
			if err == nil && (!json.Valid(trimBOM(text)) || !utf8.Valid(text)) {
				t.Errorf("%q gives %q", text, batch)
			}
		}
	})
}
