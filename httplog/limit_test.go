package httplog

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/evtlog/evtlog/evtid"
)

// wantPage checks the records of a response, and the headers that must agree with them.
func (a reply) wantPage(t *testing.T, want []evtid.ID, upToDate bool) {
	t.Helper()
	var records []struct{ ID evtid.ID }
	if err := json.Unmarshal([]byte(a.body), &records); err != nil {
		t.Fatalf("%v: %s", err, a.body)
	}
	var got []evtid.ID
	for _, r := range records {
		got = append(got, r.ID)
	}
	if !slices.Equal(got, want) || a.next() != want[len(want)-1].String() {
		t.Errorf("got %v with next offset %s, want %v", got, a.next(), want)
	}
	if upToDate != (a.head.Get("Stream-Up-To-Date") == "true") || upToDate != (a.head.Get("Cache-Control") == "no-store") {
		t.Errorf("got headers %v, want up to date = %t", a.head, upToDate)
	}
}

func TestLimitSplitsReadIntoPages(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	ids := s.append(5)
	for _, path := range []string{"/cm/feed?limit=2&offset=", "/cm/feed?limit=2&live=long-poll&offset="} {
		s.get(path+"-1").wantPage(t, ids[:2], false)
		s.get(path+"-1", "Sec-Fetch-Mode", "cors").wantPage(t, ids[:2], false)
		s.get(path+ids[1].String()).wantPage(t, ids[2:4], false)
		s.get(path+ids[2].String()).wantPage(t, ids[3:], true)
		s.get(path+ids[3].String()).wantPage(t, ids[4:], true)
	}
	s.get("/cm/feed?limit=2&to="+ids[2].String()).wantPage(t, ids[:2], false)
	s.get("/cm/feed?limit=3&to="+ids[2].String()).wantPage(t, ids[:3], true)
	s.get("/cm/feed?limit=1000000").wantPage(t, ids, true)
}

func TestETagChangesWhenLimitedPageStopsBeingUpToDate(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	ids := s.append(2)
	const path = "/cm/feed?limit=2"
	before := s.get(path)
	s.append(1)
	after := s.get(path, "If-None-Match", before.head.Get("ETag"))
	after.wantPage(t, ids, false)
	s.append(1)
	s.get(path, "If-None-Match", after.head.Get("ETag")).want(t, "an unchanged page", 304, "")
}

func TestInvalidLimitIsRejected(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	for _, limit := range []string{"", "0", "-1", "ten", "99999999999999999999", "1&limit=2", "1&live=sse"} {
		s.get("/cm/feed?offset=-1&limit="+limit).want(t, limit, 400, "limit")
	}
	s.do("POST", "/cm/feed?limit=1", "1").want(t, "an append", 400, "only with GET")
	s.wantLength(0)
}
