package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/admin/exitcode"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/http/httpclient"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// send sends a request, and returns the status and the body. A POST has one event.
func send(t *testing.T, s *Server, method, path, token string) (status int, body string) {
	t.Helper()
	var event io.Reader
	if method == http.MethodPost {
		event = strings.NewReader(`{"n":1}`)
	}
	req, err := http.NewRequestWithContext(wait.Context(t), method, s.URL()+path, event)
	if err != nil {
		t.Error(err)
		return 0, ""
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Authorization", "Bearer "+token)
	req.Close = true
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Error(err)
		return 0, ""
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body)
	return res.StatusCode, string(text)
}

func wantStatus(t *testing.T, s *Server, method, path string, want int) {
	t.Helper()
	if status, body := send(t, s, method, path, ""); status != want {
		t.Errorf("%s %s: %d %s; want %d", method, path, status, body, want)
	}
}

func wantOpen(t *testing.T, s *Server, want ...evtlog.StreamName) {
	t.Helper()
	var open []evtlog.StreamName
	for _, stream := range s.rt.Streams() {
		open = append(open, stream.Name())
	}
	if !slices.Equal(open, want) {
		t.Errorf("the open streams are %v, want %v", open, want)
	}
}

func createEmpty(t *testing.T, s *Server, name evtlog.StreamName) {
	t.Helper()
	if _, created, err := s.catalog.get(wait.Context(t), name, true); !created || err != nil {
		t.Fatalf("%s was not created: %v", name, err)
	}
}

func stop(t *testing.T, s *Server) {
	t.Helper()
	if err := s.Stop(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
}

// The in-process Redis persists nothing, so the streams must be recovered from the archive.
func TestPatternStreamsSurviveRestartAndBackup(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	cfg := Config{Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "shop/*"}}}
	s := start(t, cfg)
	wantStatus(t, s, "GET", "/shop/orders", 404)
	wantStatus(t, s, "HEAD", "/shop/orders", 404)
	for _, path := range []string{"/other/orders", "/shop/eu/orders", "/shop/orders.dead", "/shop/*", "/shop", "/shop/%2e", "/shop/%2e%2e"} {
		wantStatus(t, s, "POST", path, 404)
	}
	wantOpen(t, s)
	for _, path := range []string{"/shop/orders", "/shop/deleted", "/shop/again"} {
		wantStatus(t, s, "POST", path, 204)
	}
	createEmpty(t, s, "shop/empty")
	if err := errors.Join(s.catalog.delete(ctx, s.rt.Stream("shop/deleted")), s.catalog.delete(ctx, s.rt.Stream("shop/again"))); err != nil {
		t.Fatal(err)
	}
	wantStatus(t, s, "GET", "/shop/deleted", 404)
	createEmpty(t, s, "shop/again")
	copied := filepath.Join(t.TempDir(), "copy")
	if _, err := backup.Unpack(ctx, request(t, s.URL()+backupPath, "").Body, copied); err != nil {
		t.Fatal(err)
	}
	stop(t, s)

	for _, dir := range []datadir.Dir{cfg.Data, datadir.Dir(copied)} {
		cfg.Data = dir
		s = start(t, cfg)
		wantOpen(t, s, "shop/again", "shop/empty", "shop/orders")
		wantStatus(t, s, "GET", "/shop/deleted", 404)
		for path, want := range map[string]int{"/shop/orders": 1, "/shop/empty": 0, "/shop/again": 0} {
			if status, body := send(t, s, "GET", path+"?offset=-1", ""); status != 200 || strings.Count(body, `"n":1`) != want {
				t.Errorf("%s: %d %s; want %d records", path, status, body, want)
			}
		}
		if listed, err := s.rt.List(ctx, "shop"); err != nil || !slices.Contains(listed, "shop/empty") || slices.Contains(listed, "shop/deleted") {
			t.Errorf("the commands list %v: %v", listed, err)
		}
		stop(t, s)
	}
}

func TestServersWithoutAnArchiveShareTheStreamsOfAPattern(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	cfg := Config{Redis: Redis{URL: redis.URL()}, Streams: []Stream{{Name: "shop/*"}}}
	first, second := start(t, cfg), start(t, cfg)
	wantStatus(t, first, "POST", "/shop/orders", 204)
	createEmpty(t, first, "shop/empty")
	wantStatus(t, second, "GET", "/shop/orders", 200)
	wantStatus(t, second, "GET", "/shop/empty", 200)

	cfg.Streams = []Stream{{Name: "shop/*", ReadOnly: true}}
	reading := start(t, cfg)
	wantStatus(t, reading, "POST", "/shop/new", 404)
	wantOpen(t, reading, "shop/empty", "shop/orders")

	redis.Kill()
	wantStatus(t, second, "GET", "/shop/unknown", 503)
}

func TestAStreamThatAnotherServerHasDeletedIsNotFound(t *testing.T) {
	t.Parallel()
	cfg := Config{Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "shop/*"}}}
	first, second := start(t, cfg), start(t, cfg)
	for method, status := range map[string]int{"PUT": 201, "POST": 204} {
		path := "/shop/" + method
		wantStatus(t, first, "POST", path, 204)
		wantStatus(t, second, "GET", path, 200)
		if err := first.catalog.delete(wait.Context(t), first.rt.Stream(evtlog.StreamName(path[1:]))); err != nil {
			t.Fatal(err)
		}
		wantStatus(t, second, "GET", path+"?offset=-1", 404)
		wantStatus(t, second, "HEAD", path, 404)
		wantStatus(t, second, method, path, status)
		wantStatus(t, second, "GET", path, 200)
		wantStatus(t, first, "GET", path, 200)
	}
}

func TestConcurrentRequestsCreateNoMoreStreamsThanTheLimit(t *testing.T) {
	t.Parallel()
	cfg := Config{Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "shop/*"}, {Name: "shop/declared"}}, MaxStreams: 2}
	s := start(t, cfg)
	var requests sync.WaitGroup
	var accepted atomic.Int64
	for n := range 4 * 3 {
		requests.Go(func() {
			switch status, body := send(t, s, "POST", fmt.Sprint("/shop/s", n%4), ""); {
			case status == 204:
				accepted.Add(1)
			case status != 403 || !strings.Contains(body, "max_streams"):
				t.Errorf("%d %s", status, body)
			}
		})
	}
	requests.Wait()
	if open := len(s.rt.Streams()); accepted.Load() != 2*3 || open != 3 {
		t.Fatalf("%d appends were accepted, and %d streams are open", accepted.Load(), open)
	}
	for _, stream := range s.rt.Streams()[:2] {
		if err := s.catalog.delete(wait.Context(t), stream); err != nil {
			t.Fatal(err)
		}
	}
	wantStatus(t, s, "POST", "/shop/declared", 204)
	wantStatus(t, s, "POST", "/shop/next", 204)
	wantStatus(t, s, "POST", "/shop/more", 403)

	cfg.MaxStreams = 1
	if open := len(start(t, cfg).rt.Streams()); open != 3 {
		t.Errorf("with a lower limit, %d of 3 streams are open", open)
	}
}

func TestAConsumerOfAPatternGetsTheFirstRecordOfEachStream(t *testing.T) {
	t.Parallel()
	pushed := make(chan string, 10)
	worker := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		pushed <- r.Header.Get("Evtlog-Stream")
	}))
	t.Cleanup(worker.Close)
	s := start(t, Config{
		Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "shop/*"}},
		Consumers: []Consumer{{Stream: "shop/*", Group: "mail", Push: worker.URL, FromNew: true}},
	})
	for _, name := range []string{"shop/a", "shop/b"} {
		wantStatus(t, s, "POST", "/"+name, 204)
		wait.For(t, "the push of "+name, func() bool { return wait.Receive(t, "a push", pushed) == name })
	}
	if scrape := get(t, "http://"+s.health.address+"/metrics"); !strings.Contains(scrape, `evtlog_events_published_total{stream="shop/b"} 1`) {
		t.Errorf("the metrics lack the new stream:\n%s", scrape)
	}
}

func TestAWriteOnlyTokenReadsNothing(t *testing.T) {
	t.Parallel()
	const hooks = "0123456789abcdef-hooks"
	s := start(t, Config{
		Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "shop/*"}, {Name: "hooks/*"}},
		HTTP: HTTP{Console: new(true), Tokens: writeTempFile(t, writer+" write-only\n"+hooks+" write-only hooks/*\n"+reader+" read hooks/*")},
	})
	for _, c := range []struct {
		method, path, token string
		want                int
	}{
		{"POST", "/hooks/a", reader, 403},
		{"GET", "/hooks/a", reader, 404},
		{"POST", "/hooks/a", hooks, 204},
		{"GET", "/hooks/a", reader, 200},
		{"POST", "/shop/a", hooks, 403},
		{"POST", "/hooks/a?if-last=-1", hooks, 403},
		{"POST", "/hooks/b?key=k&if-last=-1", writer, 403},
		{"GET", "/hooks/a", hooks, 403},
		{"GET", "/hooks/a?live=sse&offset=-1", writer, 403},
		{"HEAD", "/hooks/a", writer, 403},
		{"GET", consolePath, writer, 401},
		{"GET", backupPath, writer, 401},
	} {
		if status, body := send(t, s, c.method, c.path, c.token); status != c.want {
			t.Errorf("%s %s with %s: %d %s; want %d", c.method, c.path, c.token, status, body, c.want)
		}
	}
	wantOpen(t, s, "hooks/a")
}

func TestPatternsAreChecked(t *testing.T) {
	t.Parallel()
	for name, want := range map[evtlog.StreamName]string{"*": "as in shop/*", "shop/a*": "as in shop/*", "*/*": "as in shop/*", "a b/*": "spaces", "shop/*": ""} {
		plan, err := Config{Streams: []Stream{{Name: name}}}.withDefaults().Check()
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %s%v; want %q", name, plan, err, want)
		}
	}
}

// runOnPort sends an operation without a token.
func runOnPort[R any](ctx context.Context, s *Server, op operation.Operation[R]) (result R, err error) {
	c, err := httpclient.New(s.URL(), "")
	if err != nil {
		return result, err
	}
	_, err = c.Run(ctx, op, &result)
	return result, err
}

func TestAReaderSeesTheStreamsOfAPatternThatAnotherServerHasCreated(t *testing.T) {
	t.Parallel()
	ctx, redis := wait.Context(t), redistest.Start(t)
	cfg := Config{Redis: Redis{URL: redis.URL()}, Streams: []Stream{{Name: "shop/*"}}}
	first, second := start(t, cfg), start(t, cfg)
	wantStatus(t, first, "POST", "/shop/orders", 204)
	redis.Do("XADD", "emq:{other}:stream:secret", "*", "n", "1")

	streams, err := runOnPort(ctx, second, operation.ListStreams{})
	if err != nil || len(streams) != 1 || streams[0].Name != "shop/orders" {
		t.Errorf("the streams are %+v: %v", streams, err)
	}
	_, err = runOnPort(ctx, second, operation.DescribeStream{Stream: "other/secret"})
	if exitcode.Of(err) != exitcode.NotFound {
		t.Errorf("a stream that is not served: %v", err)
	}
}

func TestAReaderCreatesNoKeysForAStreamThatDoesNotExist(t *testing.T) {
	t.Parallel()
	ctx, redis := wait.Context(t), redistest.Start(t)
	cfg := Config{Redis: Redis{URL: redis.URL()}, Streams: []Stream{{Name: "shop/*"}}}
	cfg.Archive.File = newArchiveFile(t)
	s := start(t, cfg)
	for _, name := range []evtlog.StreamName{"shop/invented", "shop/invented.dead"} {
		if _, err := runOnPort(ctx, s, operation.DescribeStream{Stream: name}); exitcode.Of(err) != exitcode.NotFound {
			t.Errorf("%s: %v", name, err)
		}
	}
	if keys := redis.List("KEYS", "*invented*"); len(keys) > 0 {
		t.Errorf("Redis has the keys %s", keys)
	}
}
