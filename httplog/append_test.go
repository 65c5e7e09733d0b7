package httplog

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

func TestAppend(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{MaxBody: 1000})
	post := func(body string, headers ...string) reply {
		return s.do(http.MethodPost, "/cm/feed", body, headers...)
	}
	one := post(`{"event":"hello","a":"1"}`, "Content-Type", "application/x-www-form-urlencoded") // as curl -d does
	one.want(t, "one record", 204, "")
	many := post(`[{"event":"x"},{"event":"y"}]`, "Content-Type", "application/json; charset=utf-8")
	many.want(t, "an array", 204, "")
	all := s.get("/cm/feed")
	if all.next() != many.next() || !strings.Contains(all.body, `"data":{"event":"hello","a":"1"}}`) || strings.Count(all.body, "event") != 3 {
		t.Errorf("appended %s to %s; the log is %s", one.next(), many.next(), all.body)
	}
	for body, want := range map[string]string{
		"": "empty", "[]": "empty array", "{": "invalid JSON", "{}\n{}": "line 2: invalid JSON", "[1,\n\"Jos\xe9\"]": "line 2: invalid UTF-8",
	} {
		post(body).want(t, body, 400, want)
	}
	post(`{"text":"`+strings.Repeat("x", 1000)+`"}`).want(t, "a large body", 413, "too large")
	post(`{"a":"b"}`, "Content-Type", "text/plain").want(t, "another type", 415, "application/json")
	for _, header := range []string{"Producer-Id", "Producer-Epoch", "Producer-Seq"} {
		post(`{"a":"b"}`, header, "0").want(t, header, 400, "Idempotency-Key")
	}
	s.do(http.MethodPost, "/cm/mirror", `{"a":"b"}`).want(t, "a read-only stream", 405, "read-only")
	if got := s.get("/cm/feed"); got.body != all.body {
		t.Errorf("a rejected request has appended: %s", got.body)
	}
}

func TestAnyJSONValueRoundTrips(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	for body, want := range map[string]string{
		`{"id": "o-1", "customer": {"tier": "<gold>"}}`: `{"id":"o-1","customer":{"tier":"<gold>"}}`,
		"\ufeff12.50\r\n": `12.50`, `null`: `null`, `[[1, 2]]`: `[1,2]`,
	} {
		s.do(http.MethodPost, "/cm/feed", body, "Content-Type", "application/cloudevents+json; charset=utf-8").want(t, body, 204, "")
		s.get("/cm/feed").want(t, body, 200, `Z","data":`+want+`}]`)
	}
}

func TestBinaryFieldsAreReadAndCopied(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	fields := []evtlog.Field{evtlog.F("key", "ada"), evtlog.F("b", "\xff\x00\x80"), evtlog.F("b", "2"), evtlog.F("data", "plain")}
	id, err := s.log.Append(t.Context(), fields...)
	if err != nil {
		t.Fatal(err)
	}
	read := s.get("/cm/feed")
	read.want(t, "read", 200, `"key":"ada","fields_base64":[["Yg==","/wCA"],`)
	s.do(http.MethodPost, "/cm/feed?records", read.body).want(t, "copy", 204, "")
	s.do(http.MethodPost, "/cm/feed?records", `[{},{"total":1}]`).want(t, "an event", 400, "element 2")
	s.do(http.MethodPost, "/cm/feed?records", `[{},{"fields":{"id":"1"}}]`).want(t, "a field id", 400, "reserved")
	s.do(http.MethodPost, "/cm/feed?records=false", `{}`).want(t, "a value", 400, "without a value")
	if page, err := runtime.ReadPage(t.Context(), s.log, id); err != nil || len(page.Records) != 1 || !slices.Equal(page.Records[0].Fields, fields) {
		t.Errorf("the copy is %#v, %v", page.Records, err)
	}
}

func TestAuthorize(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{Authorize: func(r *http.Request, stream evtlog.StreamName, access Access) error {
		switch {
		case r.Header.Get("Authorization") == "":
			return ErrUnauthenticated
		case access == Append || stream != "cm/feed":
			return errors.New("only reading cm/feed")
		}
		return nil
	}})
	denied := s.get("/cm/feed")
	denied.want(t, "without a token", 401, "authentication required")
	if denied.head.Get("WWW-Authenticate") == "" {
		t.Error("no WWW-Authenticate")
	}
	s.get("/cm/none", "Authorization", "x").want(t, "a stream that does not exist", 403, "only reading")
	s.do(http.MethodPost, "/cm/feed", `{"a":"b"}`, "Authorization", "x").want(t, "append", 403, "only reading")
	s.get("/cm/feed", "Authorization", "x").want(t, "read", 200, "[]")
}

func TestOnlyListedOriginsAreAllowed(t *testing.T) {
	t.Parallel()
	const friend, stranger = "https://game.example.com", "https://evil.example.com"
	s := newSite(t, Options{Origins: []string{friend}})
	for origin, want := range map[string]struct {
		status int
		allow  string
	}{friend: {204, friend}, stranger: {403, ""}} {
		a := s.do(http.MethodPost, "/cm/feed", `{"a":"b"}`, "Origin", origin, "Sec-Fetch-Site", "cross-site")
		if a.status != want.status || a.head.Get("Access-Control-Allow-Origin") != want.allow || a.head.Get("Vary") != "Origin" {
			t.Errorf("POST from %s: %d %v", origin, a.status, a.head)
		}
		a = s.do(http.MethodOptions, "/cm/feed", "", "Origin", origin, "Access-Control-Request-Method", "POST")
		if a.head.Get("Access-Control-Allow-Origin") != want.allow || strings.Contains(a.head.Get("Access-Control-Allow-Methods"), "POST") != (want.allow != "") {
			t.Errorf("preflight from %s: %v", origin, a.head)
		}
	}
}

func TestNewRejectsInvalidOptions(t *testing.T) {
	for name, o := range map[string]Options{
		"Options.Authorize":  {},
		"Options.MaxLive":    {Authorize: Public, MaxLive: -1},
		"Options.Origins[0]": {Authorize: Public, Origins: []string{"https://a.example.com/"}},
	} {
		_, err := New(nil, o)
		var rejected *evtlog.ConfigError
		if !errors.As(err, &rejected) || rejected.Field != name {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// overloadedLog fails every append with the error that the publisher returns after a timeout in its
// queue.
type overloadedLog struct{ runtime.Log }

func (overloadedLog) Append(context.Context, ...evtlog.Field) (evtlog.ID, error) {
	return evtlog.ID{}, fmt.Errorf("%w: %w", evtlog.ErrOverloaded, context.DeadlineExceeded)
}

func TestOverloadedAppendReturnsRetryAfter(t *testing.T) {
	t.Parallel()
	h, err := New(nil, Options{Authorize: Public})
	if err != nil {
		t.Fatal(err)
	}
	w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/cm/feed", nil)
	err = h.servePost(w, &appendRequest{r: r, log: overloadedLog{}}, [][]evtlog.Field{{evtlog.F("data", "1")}})
	h.writeError(w, r, err)
	reply{w.Code, w.Header(), w.Body.String()}.wantHeader(t, "overload", 503, "Retry-After", "1")
}

func TestRetryOfALostRecordIsAConflict(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	s.do("POST", "/cm/feed", "1", "Idempotency-Key", "a").want(t, "the first request", 204, "")
	s.redis.Do("DEL", s.log.Name().Key())
	s.do("POST", "/cm/feed", "1", "Idempotency-Key", "a").want(t, "the retry", 409, "has been lost or erased")
}
