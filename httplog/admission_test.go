package httplog

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestASmallBodyIsCountedAtItsDecodedSize(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	s.h.requestBudget.used.Store(budgetBytes)
	s.do("POST", "/cm/feed?records", `{"fields":{`+strings.Repeat(`"":"",`, 3000)+`"":""}}`).want(t, "many fields", 503, "later")
	s.do("POST", "/cm/feed", "["+strings.Repeat("1,", 3000)+"1]").want(t, "many records", 503, "later")
	s.do("POST", "/cm/feed", `"`+strings.Repeat("x", 20_000)+`"`).want(t, "one event", 204, "")
}

func TestABodyIsNotDecodedWhileAllSlotsAreTaken(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	// The bodies are invalid, so the status is 400 if one is decoded.
	want := func(what, body, encoding string, status int) {
		req, res := httptest.NewRequestWithContext(gone, "POST", "/cm/feed", strings.NewReader(body)), httptest.NewRecorder()
		req.Header.Set("Content-Encoding", encoding)
		s.h.ServeHTTP(res, req)
		if res.Code != status {
			t.Errorf("%s: %d %s; want %d", what, res.Code, res.Body, status)
		}
	}
	takeAll := func(slots chan struct{}) {
		for range cap(slots) {
			slots <- struct{}{}
		}
	}
	large := "[" + strings.Repeat("1,", smallBodyBytes) + "x]"
	takeAll(s.h.decoders.large)
	want("a large body", large, "", statusClientClosedRequest)
	want("a compressed body", gzipped(large), "gzip", statusClientClosedRequest)
	want("a small body beside large ones", "x", "", 400)
	takeAll(s.h.decoders.small)
	want("a small body", "x", "", statusClientClosedRequest)
}

func TestARecordOfThousandsOfEmptyFieldsIsRejected(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	post := func(field string, n int) reply {
		return s.do("POST", "/cm/feed?records", `{"fields":{`+strings.Repeat(field+",", n-1)+field+`}}`)
	}
	post(`"":""`, 3000).want(t, "many empty fields", 413, "one JSON event")
	post(`"":""`, 256).want(t, "some empty fields", 204, "")
	post(`"abc":"d"`, 3000).want(t, "many short fields", 204, "")
}
