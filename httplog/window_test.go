package httplog

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

func idsOf(t *testing.T, a reply) (ids []evtid.ID) {
	t.Helper()
	var records []struct{ ID evtid.ID }
	if err := json.Unmarshal([]byte(a.body), &records); err != nil {
		t.Fatalf("%d %.200s: %v", a.status, a.body, err)
	}
	for _, r := range records {
		ids = append(ids, r.ID)
	}
	return ids
}

func TestReadByTime(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	s.get("/cm/feed?from=5m").want(t, "an empty stream", 200, "[]")
	ids := s.append(3)
	at := func(i int, shift time.Duration) string {
		return ids[i].Time().Add(shift).In(time.FixedZone("", 3600)).Format(time.RFC3339Nano)
	}
	second := ids[1].String()
	for query, want := range map[string][]evtid.ID{
		"from=" + at(0, 0) + "&to=" + at(2, 0): ids,
		"from=" + at(2, time.Millisecond):      nil,
		"to=" + at(0, -time.Millisecond):       nil,
		"from=1h":                              ids,
		"from=1h&live=long-poll":               ids,
		"from=2000-01-01":                      ids,
		"to=2000-01-01":                        nil,
		"from=2099-01-01":                      nil,
		"from=" + second + "&to=" + second:     ids[1:2],
		"offset=-1&from=" + second:             ids[1:],
		"from=now&offset=" + second:            ids[2:],
	} {
		a := s.get("/cm/feed?" + query)
		if got := idsOf(t, a); !slices.Equal(got, want) || a.head.Get("Stream-Up-To-Date") != "true" {
			t.Errorf("%s: %v, want %v; %v", query, got, want, a.head)
		}
		s.get("/cm/feed?offset="+a.next()).want(t, "the offset after "+query, 200, "")
	}
	for query, want := range map[string]string{"from=soon": `from "soon"`, "from=1h&to=2h": "before", "from=1h&to=now&live=sse": "no end"} {
		s.get("/cm/feed?"+query).want(t, query, 400, want)
	}
}

func TestWindowEndsOnALaterPage(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	var ids []evtid.ID
	for range 3 {
		id, err := s.log.Append(t.Context(), evtlog.F("n", strings.Repeat("x", evtlog.DefaultMaxRecordBytes-1)))
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	offset := "-1"
	for i, upToDate := range []string{"", "true"} {
		a := s.get("/cm/feed?from=1h&to=" + ids[1].String() + "&offset=" + offset)
		if got := idsOf(t, a); !slices.Equal(got, ids[i:i+1]) || a.head.Get("Stream-Up-To-Date") != upToDate {
			t.Errorf("page %d: %v; %v", i+1, got, a.head)
		}
		offset = a.next()
	}
}
