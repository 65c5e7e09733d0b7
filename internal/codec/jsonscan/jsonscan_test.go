package jsonscan

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
)

var texts = []string{
	``, ` `, `1 2`, "1\x00", `-`, `01`, `-0.5e+07`, `1.`, `.5`, `1e`, `nul`, `truex`, `[,]`, `[1,]`, `{"a":1,}`, `{"a"}`, `{1:2}`, `[}`, `{]`,
	`{"a":"b","":"","longer than a word":"and so is this","n":1,"e\n":"f","g":"h\t", "o":{"p":"q","r":"s"},"last":"one"}`,
	` { "a" : [ 1 , -0 , 1E400 , true , false , null ] , "a" : { } , "" : [ ] }` + "\r\n\t",
	`["a string with spaces, longer than a word", "\" \\ \/ \b\f\n\r\t \ud800 \u00E9 and é", "!#[]` + "\x7f\x80\xa2\xdc\xff" + `"]`,
}

// byParts returns the compact form of the next value, read through Elements and Members.
func byParts(s *Scanner) string {
	var parts []string
	switch s.Peek() {
	case '[':
		for range s.Elements() {
			parts = append(parts, byParts(s))
		}
		return "[" + strings.Join(parts, ",") + "]"
	case '{':
		for name := range s.Members() {
			parts = append(parts, name+":"+byParts(s))
		}
		return "{" + strings.Join(parts, ",") + "}"
	}
	return s.Value()
}

func compareWithEncodingJSON(t *testing.T, text string) {
	t.Helper()
	var want bytes.Buffer
	valid := json.Compact(&want, []byte(text)) == nil
	if Valid(text) != valid {
		t.Fatalf("Valid(%.200q) is %t", text, !valid)
	}
	if got, ok := Compact(text); ok != valid || valid && got != want.String() {
		t.Fatalf("Compact(%.200q) is %.200q, %t", text, got, ok)
	}
	s := New(text)
	if got := byParts(s); s.Done() != valid || valid && got != want.String() {
		t.Fatalf("the parts of %.200q are %.200q, and Done is %t", text, got, s.Done())
	}
}

func TestSingleByteMutationsMatchEncodingJSON(t *testing.T) {
	t.Parallel()
	for _, text := range texts {
		for pos := range len(text) {
			compareWithEncodingJSON(t, text[:pos])
			compareWithEncodingJSON(t, text[:pos]+text[pos+1:])
			for b := range 256 {
				compareWithEncodingJSON(t, text[:pos]+string([]byte{byte(b)})+text[pos+1:])
			}
		}
	}
}

func TestDepthLimitMatchesEncodingJSON(t *testing.T) {
	t.Parallel()
	for _, depth := range []int{maxDepth, maxDepth + 1, 100 * maxDepth} {
		text := strings.Repeat("[", depth) + strings.Repeat("]", depth)
		if got := Valid(text); got != json.Valid([]byte(text)) {
			t.Errorf("at a depth of %d Valid is %t", depth, got)
		}
	}
	compareWithEncodingJSON(t, "["+strings.Repeat("[],{},", maxDepth)+"1]")
}

func FuzzScanner(f *testing.F) {
	for _, text := range texts {
		f.Add(text)
	}
	f.Fuzz(compareWithEncodingJSON)
}
