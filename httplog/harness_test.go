package httplog

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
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
	// client is not the default one, whose connections any test server closes at its end.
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
	wait.For(s.t, "a live reader", func() bool { return len(s.h.live) > 0 })
}

func (a reply) want(t *testing.T, what string, status int, body string) {
	t.Helper()
	if a.status != status || !strings.Contains(a.body, body) {
		t.Errorf("%s: %d %q, want %d %q", what, a.status, a.body, status, body)
	}
}
