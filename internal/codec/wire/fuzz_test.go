package wire_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// valid returns s with each invalid UTF-8 byte replaced by U+FFFD.
func valid(s string) string { return string([]rune(s)) }

func FuzzEncode(f *testing.F) {
	for _, v := range load(f).Encode {
		name, value := "", ""
		if len(v.Extra) > 0 {
			name, value = string(v.Extra[0][0]), string(v.Extra[0][1])
		}
		f.Add(string(v.Event), v.Job, name, value, uint64(0), uint64(0))
	}
	f.Add("scored", "J", "evt", "EVT00000000000", uint64(9), uint64(8))
	f.Fuzz(func(t *testing.T, event, job, name, value string, n, p uint64) {
		a := evtlog.Announcement{Event: event, Job: job, Extra: []evtlog.Field{evtlog.F(name, value), evtlog.F("event", value)}}
		plain := wire.AppendAnnouncement(nil, a)
		a.ID, _ = evtid.FromSnowflake(n & evtid.MaxSnowflake)
		a.Prev, _ = evtid.FromSnowflake(p & evtid.MaxSnowflake)
		payload := wire.AppendAnnouncement(nil, a)
		if !json.Valid(plain) || !json.Valid(payload) {
			t.Fatalf("not valid JSON: %q", payload)
		}
		got, err := wire.DecodeAnnouncement(payload)
		if err != nil {
			t.Fatal(err)
		}
		if got.Event != valid(event) || got.Job != valid(job) || got.ID != a.ID || got.Prev != a.Prev ||
			got.Extra[0] != evtlog.F(valid(name), valid(value)) || got.Extra[1] != evtlog.F("event", valid(value)) || len(got.Extra) != 2 {
			t.Errorf("%q came back as %+v", a, got)
		}
	})
}

// FuzzDecode checks that whatever Decode accepts survives being written and read again,
// and means the same to encoding/json if that accepts it too.
func FuzzDecode(f *testing.F) {
	for _, v := range load(f).Encode {
		f.Add([]byte(v.Payload))
	}
	for _, v := range load(f).Names {
		f.Add([]byte(v.Payload))
	}
	f.Add([]byte(`{"event":"\ud83d\ude00","job":"J","evt":"EVT0KHTOWnGLuC","prev":""}`))
	f.Fuzz(func(t *testing.T, payload []byte) {
		a, err := wire.DecodeAnnouncement(payload)
		if err != nil {
			return
		}
		if got := membersOf(a); json.Valid(payload) && !sameMembers(got, jsonMembers(t, payload)) {
			t.Errorf("%q: got %v, encoding/json reads %v", payload, got, jsonMembers(t, payload))
		}
		again, err := wire.DecodeAnnouncement(wire.AppendAnnouncement(nil, a))
		if err != nil || !sameMembers(membersOf(a), membersOf(again)) || again.ID != a.ID || again.Prev != a.Prev {
			t.Errorf("%q: %+v written and read again is %+v, %v", payload, a, again, err)
		}
	})
}

// membersOf counts the occurrences of each name-value pair in a.
func membersOf(a evtlog.Announcement) map[evtlog.Field]int {
	m := map[evtlog.Field]int{}
	m[evtlog.F("event", a.Event)]++
	m[evtlog.F("job", a.Job)]++
	if !a.ID.IsZero() {
		m[evtlog.F(wire.AnnouncementIDField, a.ID.String())]++
		m[evtlog.F(wire.AnnouncementPrevField, a.Prev.String())]++
	}
	for _, x := range a.Extra {
		m[x]++
	}
	return m
}

// jsonMembers is like membersOf, but decodes payload with encoding/json.
func jsonMembers(t *testing.T, payload []byte) map[evtlog.Field]int {
	m := map[evtlog.Field]int{}
	dec := json.NewDecoder(bytes.NewReader(payload))
	name, open := "", false
	for {
		token, err := dec.Token()
		if errors.Is(err, io.EOF) {
			return m
		}
		if err != nil {
			t.Fatalf("%q: %v", payload, err)
		}
		s, ok := token.(string)
		switch {
		case !ok:
		case open:
			m[evtlog.F(name, s)]++
			open = false
		default:
			name, open = s, true
		}
	}
}

// sameMembers reports whether a and b are equal, treating a missing job or prev as empty.
func sameMembers(a, b map[evtlog.Field]int) bool {
	for _, m := range []map[evtlog.Field]int{a, b} {
		delete(m, evtlog.F(wire.AnnouncementPrevField, ""))
		delete(m, evtlog.F("job", ""))
	}
	return maps.Equal(a, b)
}
