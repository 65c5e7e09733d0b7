package httplog

import (
	"bufio"
	"compress/gzip"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/codec/recordjson"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

const eventsPath = "/cm/feed?offset=-1&live=sse"

// follow opens an event stream, and returns its first event and a reader for the rest.
func follow(t *testing.T, client *http.Client, url string) (first string, rest *bufio.Reader) {
	t.Helper()
	resp, err := client.Get(url + eventsPath)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = resp.Body.Close() })
	for rest = bufio.NewReader(resp.Body); !strings.HasSuffix(first, "\n\n"); {
		line, err := rest.ReadString('\n')
		first += line
		if err != nil {
			t.Fatalf("%s: %q, %v", resp.Status, first, err)
		}
	}
	return first, rest
}

// The response outlasts the handler's write deadline and the server's timeouts.
func TestIdleEventStreamSendsHeartbeatOverHTTP2(t *testing.T) {
	t.Parallel()
	srv := httptest.NewUnstartedServer(newSite(t, Options{}).h)
	srv.EnableHTTP2, srv.Config.ReadTimeout, srv.Config.WriteTimeout = true, 10*time.Second, 10*time.Second
	srv.StartTLS()
	t.Cleanup(srv.Close)
	_, rest := follow(t, srv.Client(), srv.URL)
	if line, err := rest.ReadString('\n'); err != nil || line[0] != ':' {
		t.Errorf("got %q, %v; want a comment", line, err)
	}
}

func TestClientsBackOffWhileRedisIsUnavailable(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	pausesForSeconds := func(what, events string) {
		if all := regexp.MustCompile(`(?m)^retry:(\d+)$`).FindAllStringSubmatch(events, -1); len(all) == 0 || len(all[len(all)-1][1]) < 4 {
			t.Errorf("%s: %q, want a retry of seconds", what, events)
		}
	}
	first, rest := follow(t, s.client, s.url)
	s.redis.Kill()
	last, err := io.ReadAll(rest)
	if err != nil {
		t.Fatal(err)
	}
	pausesForSeconds("an open response", first+string(last))
	const path = "/cm/feed?offset=now&live=sse"
	browser, program := s.get(path, "Accept", "text/event-stream"), s.get(path)
	pausesForSeconds("an EventSource", browser.body)
	if browser.status != 200 || browser.head.Get("Content-Type") != "text/event-stream" || program.status != 503 {
		t.Errorf("an EventSource got %v, another client %v", browser, program)
	}
	if text := browser.body + program.body + s.get("/cm/feed").body; strings.Contains(text, "127.0.0.1") {
		t.Errorf("the replies show the address of Redis: %s", text)
	}
}

func TestUncertainAppendShowsOnlyItsID(t *testing.T) {
	w := httptest.NewRecorder()
	h := &Handler{opts: Options{}.withDefaults()}
	h.writeError(w, httptest.NewRequest("POST", "/cm/feed", nil), &evtlog.UncertainError{ID: evtid.Max, Err: errors.New("dial 10.0.0.7")})
	if text := w.Body.String(); w.Code != 504 || !strings.Contains(text, evtid.Max.String()) || strings.Contains(text, "10.0.0.7") {
		t.Errorf("%d %s", w.Code, text)
	}
}

func TestLiveReadFailsWhileRedisHangs(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{LongPollTimeout: 100 * time.Millisecond, EventStreamTimeout: 100 * time.Millisecond})
	s.append(1)
	s.redis.Pause()
	defer s.redis.Resume()
	var clients sync.WaitGroup
	for _, live := range []string{"long-poll", "sse"} {
		clients.Go(func() { s.get("/cm/feed?offset=-1&live="+live).want(t, live, 503, "retry later") })
	}
	clients.Wait()
}

// opaqueWriter is middleware without Unwrap and Flush, and flushingWriter has Flush.
type opaqueWriter struct {
	http.ResponseWriter
	zip *gzip.Writer
}

type flushingWriter struct{ opaqueWriter }

func (w opaqueWriter) Write(p []byte) (int, error) { return w.zip.Write(p) }

func (w flushingWriter) Flush() {
	_ = w.zip.Flush()
	w.ResponseWriter.(http.Flusher).Flush()
}

func TestRecordsPassMiddlewareThatCompresses(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{EventStreamTimeout: time.Hour})
	id := s.append(1)[0].String()
	for name, wrap := range map[string]func(opaqueWriter) http.ResponseWriter{
		"without Flush": func(w opaqueWriter) http.ResponseWriter { return w },
		"with Flush":    func(w opaqueWriter) http.ResponseWriter { return flushingWriter{w} },
	} {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Encoding", "gzip")
			zip := gzip.NewWriter(w)
			defer zip.Close()
			s.h.ServeHTTP(wrap(opaqueWriter{w, zip}), r)
		}))
		t.Cleanup(srv.Close)
		if first, _ := follow(t, &http.Client{Transport: srv.Client().Transport, Timeout: time.Minute}, srv.URL); !strings.Contains(first, id) {
			t.Errorf("%s: %q", name, first)
		}
		s.url, s.client = srv.URL, srv.Client()
		s.get("/cm/feed").want(t, name, 200, id)
	}
}

func TestHeadersForProxiesAndOtherOrigins(t *testing.T) {
	t.Parallel()
	const origin = "https://game.example.com"
	s := newSite(t, Options{Origins: []string{origin}})
	preflight := s.do("OPTIONS", eventsPath, "", "Origin", origin, "Access-Control-Request-Headers", "last-event-id,traceparent")
	if got := preflight.head.Get("Access-Control-Allow-Headers"); got != "last-event-id,traceparent" {
		t.Errorf("the allowed headers are %q", got)
	}
	s.append(100)
	page := s.get("/cm/feed")
	if page.head.Get("Content-Length") == "" {
		t.Error("a page has no Content-Length")
	}
	s.get("/cm/feed", "If-None-Match", "W/"+page.head.Get("ETag")).want(t, "a weak tag", 304, "")
}

func TestPagesOfTinyRecordsAreBounded(t *testing.T) {
	t.Parallel()
	for fields, most := range map[int]int{0: 1000, 100: 400} {
		s := newSite(t, Options{})
		if _, err := s.log.AppendBatch(t.Context(), slices.Repeat([][]evtlog.Field{slices.Repeat([]evtlog.Field{evtlog.F("a", "")}, fields)}, most+1)...); err != nil {
			t.Fatal(err)
		}
		for _, live := range []string{"", "&live=long-poll"} {
			if n := strings.Count(s.get("/cm/feed?offset=-1"+live).body, `{"id"`); n == 0 || n > most {
				t.Errorf("%d fields%s: a page of %d records, want at most %d", fields, live, n, most)
			}
		}
	}
}

// stalledClient neither accepts a response nor finishes its body until resume is closed.
type stalledClient struct {
	*httptest.ResponseRecorder
	stalled, resume chan struct{}
}

func (c stalledClient) Write(p []byte) (int, error) { return c.Read(p) }

func (c stalledClient) Read([]byte) (int, error) {
	select {
	case c.stalled <- struct{}{}:
	case <-c.resume:
	}
	<-c.resume
	return 0, io.ErrClosedPipe
}

func TestStalledClientsHoldLimitedMemory(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	large := `{"text":"` + strings.Repeat("x", 1_000_000) + `"}`
	end := s.do("POST", "/cm/feed", large).next()
	var clients sync.WaitGroup
	resume := make(chan struct{})
	for range budgetBytes/len(large) + 1 {
		for _, method := range []string{"GET", "POST"} {
			c := stalledClient{httptest.NewRecorder(), make(chan struct{}), resume}
			clients.Go(func() {
				s.h.ServeHTTP(c, httptest.NewRequest(method, "/cm/feed", io.MultiReader(strings.NewReader(large), c)))
			})
			<-c.stalled
		}
	}
	medium := `{"text":"` + strings.Repeat("x", 100_000) + `"}`
	for want, got := range map[string]reply{"page": s.get("/cm/feed"), "long-poll": s.get("/cm/feed?offset=-1&live=long-poll"), "append": s.do("POST", "/cm/feed", medium)} {
		if got.status != 503 {
			t.Errorf("a large %s: %d, want 503", want, got.status)
		}
	}
	s.do("POST", "/cm/feed", `{"a":"small"}`).want(t, "a small append", 204, "")
	s.get("/cm/feed?offset="+end).want(t, "a small page", 200, "small")
	close(resume)
	clients.Wait()
	s.get("/cm/feed").want(t, "a large page afterwards", 200, "")
	s.do("POST", "/cm/feed", medium).want(t, "a large append afterwards", 204, "")
}

func TestLongArraysAreRejected(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	s.do("POST", "/cm/feed", "[{}"+strings.Repeat(",{}", recordjson.MaxBatch)+"]").want(t, "one too many", 413, "smaller batches")
	s.wantLength(0)
}

func TestShortLiveResponsesHaveTheStoredRecords(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{LongPollTimeout: time.Nanosecond, EventStreamTimeout: time.Nanosecond})
	id := s.append(1)[0].String()
	for _, live := range []string{"long-poll", "sse"} {
		s.get("/cm/feed?offset=-1&live="+live).want(t, live, 200, id)
	}
}

func TestReadersCatchUpWhileSlowClientsUseTheBudget(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{EventStreamTimeout: time.Nanosecond})
	const records = 100
	event := `"` + strings.Repeat("x", 1000) + `"`
	end := s.do("POST", "/cm/feed", "["+event+strings.Repeat(","+event, records-1)+"]").next()
	s.h.responseBudget.used.Store(budgetBytes)
	ids := regexp.MustCompile(`\{"id":"(\w+)"`)
	for _, live := range []string{"", "&live=long-poll", "&live=sse"} {
		got := 0
		for offset := "-1"; offset != end; {
			page := s.get("/cm/feed?offset=" + offset + live)
			found := ids.FindAllStringSubmatch(page.body, -1)
			if len(found) == 0 {
				t.Fatalf("%q after %d records: %d %s", live, got, page.status, page.body)
			}
			got, offset = got+len(found), found[len(found)-1][1]
			if upToDate := page.head.Get("Stream-Up-To-Date") != "" || strings.Contains(page.body, "upToDate"); upToDate != (got == records) {
				t.Errorf("%q after %d records: up to date is %t", live, got, upToDate)
			}
		}
	}
}
