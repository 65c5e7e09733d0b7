package httplog

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

func TestCatchUpReadReturnsRecordsAfterOffset(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	empty := s.get("/cm/feed")
	empty.want(t, "an empty stream", 200, "[]")
	if empty.next() != firstOffset || empty.head.Get("Stream-Up-To-Date") != "true" {
		t.Errorf("an empty stream: %v", empty.head)
	}
	ids := s.append(3)
	all := s.get("/cm/feed?offset=-1")
	var records []struct {
		ID     string
		At     time.Time
		Fields map[string]string
	}
	if err := json.Unmarshal([]byte(all.body), &records); err != nil {
		t.Fatal(err)
	}
	if len(records) != 3 || records[2].ID != ids[2].String() || !records[2].At.Equal(ids[2].Time()) || records[2].Fields["n"] != "1" {
		t.Errorf("got %s", all.body)
	}
	if all.next() != ids[2].String() || all.head.Get("Cache-Control") != "no-store" || all.head.Get("Content-Type") != "application/json" {
		t.Errorf("headers %v", all.head)
	}
	s.get("/cm/feed?offset="+ids[1].String()).want(t, "after the second", 200, `[{"id":"`+ids[2].String()+`"`)
	tail := s.get("/cm/feed?offset=" + ids[2].String())
	tail.want(t, "at the end", 200, "[]")
	if tail.next() != ids[2].String() {
		t.Errorf("at the end: next %s", tail.next())
	}
	now := s.get("/cm/feed?offset=now")
	now.want(t, "now", 200, "[]")
	head := s.do(http.MethodHead, "/cm/feed", "")
	if now.next() != ids[2].String() || head.next() != now.next() || head.head.Get("Content-Type") != "application/json" {
		t.Errorf("now %v, HEAD %v", now.head, head.head)
	}
	s.get("/cm/feed", "If-None-Match", all.head.Get("ETag")).want(t, "unchanged", 304, "")
	if got := s.get("/cm/feed?offset=now").head.Get("ETag"); got != "" {
		t.Errorf("now has the tag %s", got)
	}
}

func TestLargeReadIsSplitIntoCacheablePages(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	body := `{"text":"` + strings.Repeat("x", 300<<10) + `"}`
	for range 5 {
		s.do(http.MethodPost, "/cm/feed", body).want(t, "append", 204, "")
	}
	got, pages, next := 0, 0, "-1"
	for {
		page := s.get("/cm/feed?offset=" + next)
		got += strings.Count(page.body, `{"id"`)
		pages++
		next = page.next()
		upToDate := page.head.Get("Stream-Up-To-Date") != ""
		if upToDate != (page.head.Get("Cache-Control") == "no-store") {
			t.Errorf("page %d: %v", pages, page.head)
		}
		if upToDate {
			break
		}
	}
	if got != 5 || pages != 2 {
		t.Errorf("%d records in %d pages", got, pages)
	}
}

func TestReadOfTrimmedRecordsReturns410(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	s.log = s.rt.Stream("cm/short")
	ids := s.append(10)
	if err := s.log.ArchiveAndTrim(t.Context()); err != nil {
		t.Fatal(err)
	}
	future, err := evtid.Make(ids[9].UnixMilli()+1e9, 1, 1)
	if err != nil {
		t.Fatal(err)
	}
	for _, live := range []string{"", "&live=long-poll", "&live=sse"} {
		gone := s.get("/cm/short?offset=" + ids[2].String() + live)
		gone.want(t, "after a trimmed record"+live, 410, "missing")
		s.get("/cm/short?offset="+gone.next()).want(t, "behind the gap", 200, `[{"id":"`+ids[7].String()+`"`)
		beyond := s.get("/cm/short?offset=" + future.String() + live)
		beyond.want(t, "beyond the end"+live, 410, "beyond the end")
		if beyond.next() != ids[9].String() {
			t.Errorf("beyond the end%s: next %s", live, beyond.next())
		}
	}
	s.get("/cm/short?offset=-1").want(t, "from the beginning", 200, `[{"id":"`+ids[7].String()+`"`)
}

func TestInvalidRequestsAreRejected(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	for path, want := range map[string]string{
		"/cm/feed?offset=x":                 "400 offset",
		"/cm/feed?offset=":                  "400 empty",
		"/cm/feed?offset=-1&offset=now":     "400 appears 2 times",
		"/cm/feed?live=sse":                 "400 requires an offset",
		"/cm/feed?offset=-1&live=websocket": `400 "long-poll" or "sse"`,
		"/cm/other?offset=-1":               "404 stream cm/other not found",
		"/feed":                             "404 ",
		"/":                                 "404 ",
		"/cm/feed%20?offset=-1":             "404 ",
		"/cm/feed?offset=EVT00000000000&live=never": "400 ",
	} {
		var status int
		var text string
		status, text = 0, want[4:]
		fmt.Sscan(want, &status)
		s.get(path).want(t, path, status, text)
	}
	for _, method := range []string{http.MethodDelete, http.MethodPatch} {
		a := s.do(method, "/cm/feed", "")
		a.want(t, method, 405, "evtlog command")
		if a.head.Get("Allow") == "" {
			t.Errorf("%s: no Allow header", method)
		}
	}
}

func TestLongPoll(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{LongPollTimeout: 100 * time.Millisecond})
	ids := s.append(1)
	at := "/cm/feed?live=long-poll&offset="
	s.get(at+"-1").want(t, "with a record there", 200, ids[0].String())
	idle := s.get(at + ids[0].String())
	idle.want(t, "without a record", 204, "")
	if idle.next() != ids[0].String() || idle.head.Get("Stream-Up-To-Date") != "true" || idle.head.Get("Stream-Cursor") == "" {
		t.Errorf("without a record: %v", idle.head)
	}

	s.h.opts.LongPollTimeout = time.Minute
	for _, offset := range []string{ids[0].String(), "now"} {
		got := make(chan reply)
		go func() { got <- s.get(at + offset) }()
		s.awaitReader()
		id := s.append(1)[0]
		(<-got).want(t, "a record appended meanwhile", 200, id.String())
	}
}

// The test reads like an EventSource, which reconnects with Last-Event-ID whenever a response ends.
func TestEventStreamDeliversEachRecordOnce(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{EventStreamTimeout: 200 * time.Millisecond})
	ids := s.append(1)
	var got []string
	last := ""
	for len(got) < 30 {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.url+"/cm/feed?offset=-1&live=sse", nil)
		if err != nil {
			t.Fatal(err)
		}
		if last != "" {
			req.Header.Set("Last-Event-ID", last)
		}
		resp, err := s.client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		if resp.StatusCode != 200 || resp.Header.Get("Content-Type") != "text/event-stream" {
			t.Fatalf("%s %v", resp.Status, resp.Header)
		}
		lines := bufio.NewScanner(resp.Body)
		for lines.Scan() {
			if data, ok := strings.CutPrefix(lines.Text(), "data:["); ok {
				for _, part := range strings.Split(data, `{"id":"`)[1:] {
					got = append(got, part[:evtid.Len])
				}
				if len(got) < 30 {
					ids = append(ids, s.append(1)...)
				}
			}
			if id, ok := strings.CutPrefix(lines.Text(), "id:"); ok {
				last = id
			}
		}
		_ = resp.Body.Close()
	}
	if fmt.Sprint(got) != fmt.Sprint(ids) {
		t.Errorf("got %v, want %v", got, ids)
	}
}

func TestEventStreamContinuesThroughABurstOfSeveralPages(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{EventStreamTimeout: time.Hour})
	_, events := follow(t, s.client, s.url)
	for _, burst := range []int{1, 2500, 1} {
		end := s.do("POST", "/cm/feed", numbers(0, burst)).next()
		got := 0
		for line := ""; line != "id:"+end+"\n"; {
			var err error
			line, err = events.ReadString('\n')
			if err != nil {
				t.Fatal(err)
			}
			got += strings.Count(line, `{"id":"`)
		}
		if got != burst {
			t.Fatalf("got %d records, want %d", got, burst)
		}
	}
}

func TestLiveReadersAreLimitedAndDrained(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{MaxLive: 1})
	const path = "/cm/feed?offset=now&live=long-poll"
	got := make(chan reply)
	go func() { got <- s.get(path) }()
	s.awaitReader()
	full := s.get(path)
	full.want(t, "one too many", 503, "too many live readers")
	if full.head.Get("Retry-After") == "" {
		t.Error("no Retry-After")
	}
	s.h.Drain()
	(<-got).want(t, "drained", 204, "")
	s.get(path).want(t, "after it was drained", 503, "stopping")
	s.get("/cm/feed").want(t, "catch-up after it was drained", 200, "[]")
}

func TestAFetchGetsAllPagesInOneReply(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	middle := s.do("POST", "/cm/feed?key=ada", numbers(0, 2000)).next()
	end := s.do("POST", "/cm/feed", numbers(2000, 2100)).next()
	s.wantEvents("/cm/feed?", numbers(0, 2100))
	s.wantEvents("/cm/feed?key=ada", numbers(0, 2000))
	s.wantEvents("/cm/feed?to="+middle, numbers(0, 2000))
	s.get("/cm/feed?offset=-1", "User-Agent", "Bun/1.3").wantHeader(t, "the end", 200, "Stream-Next-Offset", end)
	for name, a := range map[string]reply{"page": s.get("/cm/feed?offset=-1&page", "Sec-Fetch-Mode", "cors"), "no fetch": s.get("/cm/feed?offset=-1")} {
		if n := strings.Count(a.body, `"id"`); n != 1000 || a.head.Get("Stream-Up-To-Date") != "" {
			t.Errorf("%s: %d records, %v", name, n, a.head)
		}
	}
}

// notifyingWriter calls written after each write.
type notifyingWriter struct {
	http.ResponseWriter
	written func()
}

func (w notifyingWriter) Write(p []byte) (int, error) {
	defer w.written()
	return w.ResponseWriter.Write(p)
}

func TestMultiPageResponseIsAbortedIfLaterPageFails(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	s.do("POST", "/cm/feed", numbers(0, 1100))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.h.ServeHTTP(notifyingWriter{w, func() { _ = s.rt.Stop(t.Context()) }}, r)
	}))
	defer server.Close()
	request, _ := http.NewRequestWithContext(t.Context(), "GET", server.URL+"/cm/feed?offset=-1", nil)
	request.Header.Set("Sec-Fetch-Mode", "cors")
	response, err := server.Client().Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if body, err := io.ReadAll(response.Body); err == nil || strings.HasSuffix(string(body), "]") {
		t.Errorf("the reply looks complete: %d bytes, %v", len(body), err)
	}
}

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
	for query, want := range map[string]string{"from=soon": `from: invalid time "soon"`, "from=1h&to=2h": "before", "from=1h&to=now&live=sse": "cannot be combined"} {
		s.get("/cm/feed?"+query).want(t, query, 400, want)
	}
}

func TestWindowEndsOnALaterPage(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	var ids []evtid.ID
	for range 3 {
		id, err := s.log.Append(t.Context(), evtlog.F("n", strings.Repeat("x", evtlog.MaxRecordBytes-1)))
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
