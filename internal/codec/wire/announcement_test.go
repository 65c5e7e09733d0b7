package wire_test

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

func id(t testing.TB, s string) evtid.ID {
	t.Helper()
	v, err := evtid.Parse(s)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestAppendAnnouncementEscapesStrings(t *testing.T) {
	for in, want := range map[string]string{
		"\b\f\n\r\t": `\b\f\n\r\t`,
		"\x00\x1f":   `\u0000\u001f`,
		"\x7f":       "\x7f",
		`"\`:         `\"\\`,
		"a\xffb\xfe": "a\uFFFDb\uFFFD",
		"\xe2\x82":   "\uFFFD\uFFFD",
		"\uFFFD":     "\uFFFD",
		"\u2028</>&": "\u2028</>&",
		"й\x01й":     `й\u0001й`,
	} {
		got := string(wire.AppendAnnouncement([]byte("x"), evtlog.Announcement{Event: "e", Job: "j", Extra: []evtlog.Field{evtlog.F(in, in)}}))
		if got != `x{"event":"e","job":"j","`+want+`":"`+want+`"}` {
			t.Errorf("%q became %s", in, got)
		}
	}
}

func TestAnnouncementPreservesRecordIDs(t *testing.T) {
	a := evtlog.Announcement{
		Event: "scored", Job: "JOB0KHTOWnGLuC", ID: id(t, "EVT0KHTOWnGLuC"), Prev: id(t, "EVT0KHTOWnGLuB"),
		// Extra fields named evt and prev must not override the real IDs.
		Extra: []evtlog.Field{evtlog.F("evt", "EVT00000000000"), evtlog.F("prev", "EVT00000000000"), evtlog.F("pct", "83")},
	}
	for _, prev := range []evtid.ID{a.Prev, {}} {
		a.Prev = prev
		payload := wire.AppendAnnouncement(nil, a)
		got, err := wire.DecodeAnnouncement(payload)
		if err != nil {
			t.Fatal(err)
		}
		if got.ID != a.ID || got.Prev != a.Prev || !slices.Equal(got.Extra, a.Extra) {
			t.Errorf("%s decoded to %+v", payload, got)
		}
	}
	a.ID, a.Extra = evtid.ID{}, nil
	if got := string(wire.AppendAnnouncement(nil, a)); got != `{"event":"scored","job":"JOB0KHTOWnGLuC"}` {
		t.Errorf("without an id: %s", got)
	}
}

func TestDecodeAllowsOtherUsesOfEvtAndPrev(t *testing.T) {
	for _, tc := range []struct {
		payload  string
		id, prev string
		extra    []evtlog.Field
		rejected bool
	}{
		{payload: `{"job":"J","x":"1","evt":"EVT0KHTOWnGLuC","event":"e"}`, id: "EVT0KHTOWnGLuC", extra: []evtlog.Field{evtlog.F("x", "1")}},
		{payload: `{"event":"e","job":"J","prev":"EVT0KHTOWnGLuB","evt":"EVT0KHTOWnGLuC"}`, id: "EVT0KHTOWnGLuC", prev: "EVT0KHTOWnGLuB"},
		{payload: `{"event":"e","job":"J","evt":"hello","prev":"7"}`, extra: []evtlog.Field{evtlog.F("evt", "hello"), evtlog.F("prev", "7")}},
		{payload: `{"event":"e","job":"J","evt":"","evt":"EVT0KHTOWnGLuC"}`, extra: []evtlog.Field{evtlog.F("evt", ""), evtlog.F("evt", "EVT0KHTOWnGLuC")}},
		{payload: `{"event":"e","job":"J","prev":"EVT0KHTOWnGLuB"}`, extra: []evtlog.Field{evtlog.F("prev", "EVT0KHTOWnGLuB")}},
		{payload: `{"event":"e","job":"J","evt":"EVT0KHTOWnGLuC","prev":"7"}`, rejected: true},
		{payload: `{"event":"e","job":"J","evt":"EVT0KHTOWnGLuC","prev":"JOB0KHTOWnGLuC"}`, rejected: true},
	} {
		got, err := wire.DecodeAnnouncement([]byte(tc.payload))
		if (err != nil) != tc.rejected {
			t.Errorf("%s: %v", tc.payload, err)
			continue
		}
		if got.ID.String() != tc.id || got.Prev.String() != tc.prev || !slices.Equal(got.Extra, tc.extra) {
			t.Errorf("%s: decoded to %+v", tc.payload, got)
		}
	}
	_, err := wire.DecodeAnnouncement([]byte(`{"event":"e","job":"J","evt":"EVT0KHTOWnGLuC","prev":"JOB0KHTOWnGLuC"}`))
	if !errors.Is(err, evtid.ErrWrongKind) {
		t.Errorf("the rejection of prev does not wrap the reason: %v", err)
	}
}

func TestDecodeRejectsMalformedPayloads(t *testing.T) {
	for _, payload := range []string{
		``,
		`null`,
		`[]`,
		`{}`,
		`{"job":"J"}`,
		`{"event":"e","job":"J"} x`,
		`{"event":"e","job":"J"}{}`,
		`{"event":"e","job":"J",}`,
		`{,"event":"e","job":"J"}`,
		`{"event":"e" "job":"J"}`,
		`{"event" "e","job":"J"}`,
		`{"event":5,"job":"J"}`,
		`{"event":null,"job":"J"}`,
		`{"event":{"name":"e"},"job":"J"}`,
		`{"event":"e","job":"J`,
		`{"event":"e","job":"J\`,
		`{"event":"e","job":"\x"}`,
		`{"event":"e","job":"\u12"}`,
		`{"event":"e","job":"\u12g4"}`,
		"{\"event\":\v\"e\",\"job\":\"J\"}",
		"{\"event\":\"\\\n\"}",
	} {
		if a, err := wire.DecodeAnnouncement([]byte(payload)); err == nil {
			t.Errorf("%s was decoded to %+v", payload, a)
		}
	}
}

// Invalid JSON from another program is decoded where possible. Otherwise the error names the event.
func TestDecodeToleratesControlCharactersAndInvalidUTF8(t *testing.T) {
	a, err := wire.DecodeAnnouncement([]byte("{\"event\":\"failed\",\"err\":\"a\nb\\n\x00\",\"k\xff\":\"\xe2\x82\\u0041\"}"))
	if err != nil || a.Event != "failed" || a.Job != "" || !slices.Equal(a.Extra, []evtlog.Field{evtlog.F("err", "a\nb\n\x00"), evtlog.F("k\uFFFD", "\uFFFD\uFFFDA")}) {
		t.Errorf("%q, %v", a, err)
	}
	payload := `{"event":"failed","job":"J","say "hi"":"x"}`
	if _, err := wire.DecodeAnnouncement([]byte(payload)); err == nil || !strings.Contains(err.Error(), `event "failed"`) {
		t.Errorf("%v", err)
	}
}

func TestDecodeEscapes(t *testing.T) {
	in := " {\t\"event\" :\r\n\"a\\u0062\\/\\ud83d\\uDE00\" , \"job\":\"J\",\"k\\n\":\"\\\"\\\\\\b\\f\\r\\t é\" } "
	a, err := wire.DecodeAnnouncement([]byte(in))
	if err != nil {
		t.Fatal(err)
	}
	if a.Event != "ab/😀" || a.Job != "J" || !slices.Equal(a.Extra, []evtlog.Field{evtlog.F("k\n", "\"\\\b\f\r\t é")}) {
		t.Errorf("got %+v", a)
	}
}

func TestAppendAnnouncementDoesNotAllocate(t *testing.T) {
	a := evtlog.Announcement{Event: "scored", Job: "JOB0KHTOWnGLuC", ID: evtid.Max, Prev: evtid.Max, Extra: []evtlog.Field{evtlog.F("pct", "8\n3")}}
	buf := make([]byte, 0, 256)
	if n := testing.AllocsPerRun(100, func() { wire.AppendAnnouncement(buf, a) }); n != 0 {
		t.Errorf("AppendTo allocates %v times", n)
	}
}

func BenchmarkAppendTo(b *testing.B) {
	a := evtlog.Announcement{Event: "scored", Job: "JOB0KHTOWnGLuC", ID: evtid.Max, Prev: evtid.Max, Extra: []evtlog.Field{evtlog.F("pct", "83"), evtlog.F("game", "GAM0KHTOWnGLuC")}}
	buf := make([]byte, 0, 256)
	b.ReportAllocs()
	for b.Loop() {
		wire.AppendAnnouncement(buf, a)
	}
}

func BenchmarkDecode(b *testing.B) {
	payload := []byte(`{"event":"scored","job":"JOB0KHTOWnGLuC","evt":"EVT0KHTOWnGLuC","prev":"EVT0KHTOWnGLuB","pct":"83"}`)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := wire.DecodeAnnouncement(payload); err != nil {
			b.Fatal(err)
		}
	}
}

// Other programs read announcements with an ordinary JSON library.
func TestEncodingJSONReadsAnnouncements(t *testing.T) {
	var got map[string]string
	if err := json.Unmarshal(wire.AppendAnnouncement(nil, evtlog.Announcement{Event: "e\x01\"", Job: "J", Extra: []evtlog.Field{evtlog.F("k\"", "v\\")}}), &got); err != nil {
		t.Fatal(err)
	}
	if got["event"] != "e\x01\"" || got["job"] != "J" || got["k\""] != "v\\" {
		t.Errorf("encoding/json reads %q", got)
	}
}
