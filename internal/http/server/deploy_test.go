package server

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// deployGuideSnippet returns the first code block under a heading of docs/operate/deploy.md.
func deployGuideSnippet(t *testing.T, heading string) string {
	t.Helper()
	text, err := os.ReadFile("../../../docs/operate/deploy.md")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(text), "\n## "+heading+"\n")
	_, rest, _ = strings.Cut(rest, "\n```")
	_, rest, _ = strings.Cut(rest, "\n")
	code, _, found := strings.Cut(rest, "\n```")
	if !found {
		t.Fatalf("no code under %q", heading)
	}
	return code
}

// The server runs with the Redis ACL from docs/operate/deploy.md. Only CONFIG commands may be denied.
// The test revokes SCAN, because the page says that serving named streams does not need it.
func TestDocumentedRedisACLIsSufficient(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	withoutShell := strings.NewReplacer("redis-cli", "", "'", "", "\\\n", "")
	acl := withoutShell.Replace(deployGuideSnippet(t, "Restrict Redis access with an ACL"))
	if reply := srv.Do(strings.Fields(acl + " -scan")...); !strings.Contains(reply, "OK") {
		t.Fatal(reply)
	}
	var log bytes.Buffer
	s, err := Start(t.Context(), Config{
		Redis: Redis{URL: strings.Replace(srv.URL(), "redis://", "redis://evtlog:PASSWORD@", 1)}, Streams: []Stream{{Name: "shop/orders", KeepLast: 1}, {Name: "orders", KeepLast: 1, Durability: 10_000}},
		Archive: Archive{File: newArchiveFile(t)}, HTTP: HTTP{Listen: "127.0.0.1:0"}, Health: Health{Listen: "off"}, StopTimeout: timearg.Duration(10 * time.Second),
	}, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	// The end of any test server closes the connections of the default client.
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for range 5 {
		srv.Do("XADD", "orders", "*", "a", "b")
		resp, err := client.Post(s.URL()+"/shop/orders", "application/json", strings.NewReader(`{"a":"b"}`))
		if err != nil || resp.StatusCode != http.StatusNoContent {
			t.Fatal(resp, err)
		}
		_ = resp.Body.Close()
	}
	if err := errors.Join(s.rt.Stream("shop/orders").ArchiveAndTrim(t.Context()), s.rt.Stream("orders").ArchiveAndTrim(t.Context())); err != nil {
		t.Error(err)
	}
	if _, err := s.rt.Stream("shop/orders").Admin().MemoryUsage(t.Context()); err != nil {
		t.Error(err)
	}
	for _, err := range s.rt.Stream("shop/orders").Follow(t.Context(), evtid.ID{}) {
		if err != nil {
			t.Error(err)
		}
		break
	}
	stop, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	defer cancel()
	if err := s.Stop(stop); err != nil {
		t.Error(err)
	}
	for line := range strings.Lines(log.String()) {
		if strings.Contains(line, "NOPERM") && !strings.Contains(line, "config") && !strings.Contains(line, "CONFIG") {
			t.Error(line)
		}
	}
}

// startLocal starts a server with the console and without tokens.
func startLocal(t *testing.T) *Server {
	t.Helper()
	s, err := Start(t.Context(), Config{
		Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "cm/feed"}},
		HTTP: HTTP{Listen: "127.0.0.1:0", Console: new(true)}, Health: Health{Listen: "127.0.0.1:0"}, StopTimeout: timearg.Duration(8 * time.Second),
	}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Stop(context.Background()) })
	return s
}

// sendHead sends the head of a request, and no body.
func sendHead(t *testing.T, address, request string, headers ...string) *bufio.Reader {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(45 * time.Second))
	fmt.Fprintf(conn, "%s HTTP/1.1\r\n%s\r\n\r\n", request, strings.Join(headers, "\r\n"))
	return bufio.NewReader(conn)
}

func response(t *testing.T, conn *bufio.Reader) *http.Response {
	t.Helper()
	resp, err := http.ReadResponse(conn, nil)
	if err != nil {
		t.Fatal(err)
	}
	return resp
}

func TestWithoutTokensOnlyLoopbackNamesAreServed(t *testing.T) {
	t.Parallel()
	s := startLocal(t)
	for host, rejected := range map[string]bool{
		"127.0.0.1:4437": false, "LOCALHOST": false, "[::1]:80": false,
		"evil.example:4437": true, "127.0.0.1.evil.example": true, "localhost.evil.example": true, "0.0.0.0:4437": true,
	} {
		for _, request := range []string{"GET /cm/feed", "POST /cm/feed", "GET /console/"} {
			if resp := response(t, sendHead(t, s.public.address, request, "Host: "+host, "Origin: http://"+host)); (resp.StatusCode == 403) != rejected {
				t.Errorf("%s for %s: %s", request, host, resp.Status)
			}
		}
	}
}

func TestConsoleRedirectKeepsThePrefixOfAProxy(t *testing.T) {
	t.Parallel()
	resp := response(t, sendHead(t, startLocal(t).public.address, "GET /console", "Host: localhost"))
	if got := resp.Header.Get("Location"); got != "./console/" {
		t.Errorf("%s to %q", resp.Status, got)
	}
}

func TestConsoleThatIsOffNamesItsSettingAndHidesNoStream(t *testing.T) {
	t.Parallel()
	cfg := Config{Streams: []Stream{{Name: "console"}, {Name: "console/a"}}}
	cfg.Redis.URL = redistest.Start(t).URL()
	s := start(t, cfg)
	if text := get(t, s.URL()+consolePath); !strings.Contains(text, "http.console") {
		t.Errorf("the reply is %q", text)
	}
	for _, request := range []string{"GET /console", "GET /console/a"} {
		if resp := response(t, sendHead(t, s.public.address, request, "Host: localhost")); resp.StatusCode != http.StatusOK {
			t.Errorf("%s: %s", request, resp.Status)
		}
	}
}

func TestUnfinishedBodiesAreDisconnected(t *testing.T) {
	t.Parallel()
	s := startLocal(t)
	const length = "Content-Length: 100"
	for what, conn := range map[string]*bufio.Reader{
		"an append":         sendHead(t, s.public.address, "POST /cm/feed", "Host: localhost", length),
		"an unknown stream": sendHead(t, s.public.address, "POST /cm/none", "Host: localhost", length),
		"a rejected host":   sendHead(t, s.public.address, "POST /cm/feed", "Host: evil.example", length),
		"the console":       sendHead(t, s.public.address, "POST /console/act", "Host: localhost", length),
		"a probe":           sendHead(t, s.health.address, "POST /livez", "Host: localhost", length),
	} {
		if reply, err := io.ReadAll(conn); err != nil || what == "an append" && !strings.Contains(string(reply), " 408 ") {
			t.Errorf("%s: %q, %v", what, reply, err)
		}
	}
}

func TestClientsLeaveTheRuntimeTimeToStop(t *testing.T) {
	t.Parallel()
	s := startLocal(t)
	feed := response(t, sendHead(t, s.public.address, "GET /console/live", "Host: localhost"))
	response(t, sendHead(t, s.public.address, "POST /cm/feed", "Host: localhost", "Content-Length: 100", "Expect: 100-continue"))
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(s.cfg.StopTimeout))
	defer cancel()
	if err := s.Stop(ctx); err != nil {
		t.Error(err)
	}
	if _, err := io.Copy(io.Discard, feed.Body); err != nil {
		t.Errorf("the console's feed was cut off: %v", err)
	}
}

// panickingLog crashes the component that trims, by panicking when a trim is logged.
type panickingLog struct{}

func (panickingLog) Write(p []byte) (int, error) {
	if strings.Contains(string(p), "msg=trimmed") {
		panic("seeded bug")
	}
	return len(p), nil
}

func TestFailedComponentEndsTheServer(t *testing.T) {
	t.Parallel()
	noRestarts := supervise.WithPolicy(t.Context(), supervise.Policy{MaxRestarts: -1})
	s, err := Start(noRestarts, Config{
		Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "cm/feed", KeepLast: 1}},
		HTTP: HTTP{Listen: "127.0.0.1:0"}, Health: Health{Listen: "off"},
	}.withDefaults(), slog.New(slog.NewTextHandler(panickingLog{}, &slog.HandlerOptions{Level: slog.LevelDebug})))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Stop(context.Background()) }()
	if _, err := s.rt.Stream("cm/feed").AppendBatch(t.Context(), make([][]evtlog.Field, 1000)...); err != nil {
		t.Fatal(err)
	}
	if err := wait.Receive(t, "the server to fail", s.Failed()); !strings.Contains(err.Error(), "cm/feed") {
		t.Errorf("the error does not name the component: %v", err)
	}
}
