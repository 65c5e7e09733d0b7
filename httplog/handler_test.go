package httplog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// site is a runtime with the stream cm/feed, the stream cm/short, which keeps three records, the
// stream cm/mirror, which is read-only, and an HTTP server.
type site struct {
	t     *testing.T
	rt    *runtime.Runtime
	log   *runtime.Stream
	h     *Handler
	url   string
	redis *redistest.Server
	// client is private to the test, because closing any httptest.Server also closes the idle
	// connections of the default client.
	client *http.Client
}

func newSite(t *testing.T, opts Options) *site {
	t.Helper()
	return newSiteOn(t, redistest.Start(t), opts)
}

func newSiteOn(t *testing.T, redis *redistest.Server, opts Options) *site {
	t.Helper()
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis: runtime.Redis{URL: redis.URL()},
		Streams: []runtime.StreamConfig{
			{Name: "cm/feed"},
			{Name: "cm/short", Retention: evtlog.Keep{Last: 3, Exact: true}},
			{Name: "cm/mirror", ReadOnly: true},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	if opts.Authorize == nil {
		opts.Authorize = Public
	}
	h, err := New(rt, opts)
	if err != nil {
		t.Fatal(err)
	}
	srv := httptest.NewServer(h)
	t.Cleanup(func() {
		h.Drain()
		srv.Close()
	})
	return &site{t: t, rt: rt, log: rt.Stream("cm/feed"), h: h, url: srv.URL, redis: redis, client: srv.Client()}
}

// reply is a response that was read.
type reply struct {
	status int
	head   http.Header
	body   string
}

func (a reply) next() string { return a.head.Get("Stream-Next-Offset") }

// do sends a request; headers are pairs of name and value.
func (s *site) do(method, path, body string, headers ...string) reply {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), wait.Timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, s.url+path, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	resp, err := s.client.Do(req)
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	return reply{resp.StatusCode, resp.Header, string(text)}
}

func (s *site) get(path string, headers ...string) reply {
	s.t.Helper()
	return s.do(http.MethodGet, path, "", headers...)
}

func (s *site) append(n int) (ids []evtid.ID) {
	s.t.Helper()
	for range n {
		id, err := s.log.Append(s.t.Context(), evtlog.F("n", "1"))
		if err != nil {
			s.t.Fatal(err)
		}
		ids = append(ids, id)
	}
	return ids
}

// awaitReader returns when a live reader is served.
func (s *site) awaitReader() {
	wait.For(s.t, "a live reader", func() bool { return len(s.h.liveReaders) > 0 })
}

func (a reply) want(t *testing.T, what string, status int, body string) {
	t.Helper()
	if a.status != status || !strings.Contains(a.body, body) {
		t.Errorf("%s: %d %q, want %d %q", what, a.status, a.body, status, body)
	}
}

func (s *site) wantLength(n int64) {
	s.t.Helper()
	if info, err := s.log.Admin().Info(s.t.Context()); err != nil || info.Length != n {
		s.t.Errorf("%d records, want %d; %v", info.Length, n, err)
	}
}

func TestFiftyPostsWithOneIdempotencyKeyToTwoServersAppendOnce(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	sites := []*site{s, newSiteOn(t, s.redis, Options{})}
	replies := make([]reply, 50)
	var posts sync.WaitGroup
	for i := range replies {
		posts.Go(func() { replies[i] = sites[i%2].do("POST", "/cm/feed", `{"total":12}`, "Idempotency-Key", "4f1c") })
	}
	posts.Wait()
	s.wantLength(1)
	id := s.get("/cm/feed").next()
	for _, a := range replies {
		if a.status != 204 || a.next() != id {
			t.Errorf("%d %s %s, want 204 %s", a.status, a.next(), a.body, id)
		}
	}
}

func TestIfLastAppliesPerKey(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	const ada = "/cm/feed?key=a%20da"
	last := s.do("POST", ada+"&if-last=-1", `[1,2]`).next()
	s.do("POST", "/cm/feed?key=bob", `3`).want(t, "another key", 204, "")
	conflict, page := s.do("POST", ada+"&if-last=-1", `[4,5]`), s.get(ada)
	conflict.want(t, "a conflict", 412, "nothing was written: the last ID is "+last+", but none was expected")
	page.want(t, "the key", 200, `"key":"a da","data":2}]`)
	for _, a := range []reply{conflict, page, s.do("HEAD", ada, "")} {
		if a.next() != last {
			t.Errorf("%d has the offset %s, want %s", a.status, a.next(), last)
		}
	}
	polled := make(chan reply, 1)
	go func() { polled <- s.get(ada + "&live=long-poll&offset=" + last) }()
	s.awaitReader()
	s.do("POST", "/cm/feed?key=new&if-last="+s.get("/cm/feed?key=new").next(), `6`).want(t, "a new key", 204, "")
	id := s.do("POST", ada+"&if-last="+last, `7`).next()
	(<-polled).want(t, "the follower", 200, `[{"id":"`+id)
	s.wantLength(5)
}

func TestInvalidKeysAndPreconditionsAppendNothing(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	for _, query := range []string{"key=", "key=a&key=b", "key=%00", "key=a;b", "if-last=", "if-last=now", "if-last=%zz", "wait=1", "wait=archive", "key=a&records"} {
		s.do("POST", "/cm/feed?"+query, `[{"key":"a"},{"key":"b"}]`).want(t, query, 400, "")
	}
	s.get("/cm/feed?key=").want(t, "a read", 400, "key must have exactly one non-empty value")
	s.do("POST", "/cm/feed", `1`, "Idempotency-Key", "").want(t, "the header", 400, "Idempotency-Key")
	s.wantLength(0)
}

func TestMisspeltPreconditionsAppendNothing(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	for query, hint := range map[string]string{"if_last=-1": "if-last", "IfLast=-1": "if-last", "Key=a": "parameter key", "idempotency-key=1": "Idempotency-Key header"} {
		s.do("POST", "/cm/feed?"+query, `1`).want(t, query, 400, hint)
	}
	for _, header := range []string{"If-Last", "If-Match"} {
		s.do("POST", "/cm/feed", `1`, header, "-1").want(t, header, 400, "if-last query parameter")
	}
	s.wantLength(0)
	s.do("POST", "/cm/feed?api_key=1", `1`).want(t, "a parameter for Authorize", 204, "")
}

func TestDuplicateDataOrKeyFieldIsRejected(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	for _, record := range []string{`{"data":1,"data":2}`, `{"data":1,"fields":{"data":"2"}}`, `{"key":"a","fields":{"key":"b"}}`} {
		s.do("POST", "/cm/feed?records&key=a", record).want(t, record, 400, "only one")
	}
	s.wantLength(0)
}

func TestParametersThatWouldBeIgnoredAreRejected(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{})
	for query, hint := range map[string]string{
		"Key=ada": "parameter key", "OFFSET=now": "parameter offset", "Limit=1": "parameter limit", "reverse": "reverse", "if-last=-1": "POST",
		"from=": "from must have exactly one non-empty", "to=1h&to=2h": "to must have exactly one", "offset=now&live=sse&live=long-poll": "live must have exactly one",
	} {
		s.get("/cm/feed?"+query).want(t, query, 400, hint)
	}
	for query, hint := range map[string]string{"Wait=archive": "parameter wait", "record": "parameter records", "offset=-1": "GET"} {
		s.do("POST", "/cm/feed?"+query, `1`).want(t, query, 400, hint)
	}
	s.wantLength(0)
	s.get("/cm/feed?api_key=1").want(t, "a parameter for Authorize", 200, "")
}

// unreadableArchive accepts appends but fails all reads.
type unreadableArchive struct{ archive.Archive }

func (unreadableArchive) Read(context.Context, evtlog.StreamName, archive.Range) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) { yield(evtlog.Record{}, errors.New("unavailable")) }
}

func TestWaitForTheArchive(t *testing.T) {
	t.Parallel()
	s, store := newSite(t, Options{}), archivetest.NewMemory()
	for name, a := range map[evtlog.StreamName]archive.Archive{"cm/kept": store, "cm/unreadable": unreadableArchive{store}} {
		if _, err := s.rt.Open(t.Context(), runtime.StreamConfig{Name: name, Archive: a, Durability: runtime.Batch(100)}); err != nil {
			t.Fatal(err)
		}
	}
	a := s.do("POST", "/cm/kept?wait=archive", `[1,2]`)
	if w, _ := store.Watermark(t.Context(), "cm/kept"); a.status != 204 || w.String() != a.next() {
		t.Errorf("%d %s, and the archive ends at %s", a.status, a.next(), w)
	}
	a = s.do("POST", "/cm/unreadable?wait=archive", `1`)
	a.want(t, "no confirmation", 504, a.next()+" was appended")
}

func TestNextCursor(t *testing.T) {
	now := cursorEpoch.Add(1000*cursorInterval + time.Second)
	for sent, want := range map[string]int64{"": 1000, "x": 1000, "999": 1000, "1000": 1001, "5000": 5001, "99999999999999999": 1000} {
		got, err := strconv.ParseInt(nextCursor(now, sent), 10, 64)
		if err != nil || got < want || want == 1000 && got != want {
			t.Errorf("sent %q: %d, %v; want %d or more", sent, got, err, want)
		}
	}
}

func TestClientLearnsOfAFullDiskButNotItsPath(t *testing.T) {
	t.Parallel()
	full := fmt.Errorf("%w in /secret", evtlog.ErrNoSpace)
	for _, err := range []error{full, &evtlog.UncertainError{Err: full}} {
		if text := publicText(err); !strings.Contains(text, "no space left") || strings.Contains(text, "secret") {
			t.Error(text)
		}
	}
}
