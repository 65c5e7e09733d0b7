package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// serveFeed runs a server of cm/feed as a process, with further lines of configuration. It returns
// the stream's URL, and a function that stops the server with SIGTERM.
func serveFeed(t *testing.T, redis, more string) (url string, stop func()) {
	t.Helper()
	public, path := redistest.FreeAddr(t), filepath.Join(t.TempDir(), "serve.yaml")
	config := fmt.Sprintf("redis: {url: %q}\nstreams: [{name: cm/feed, keep_last: 100000}]\nhttp: {listen: %q, console: true}\nhealth: {listen: \"off\"}\n%s", redis, public, more)
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd, _, _ := program(t, t.Output(), "serve", "--config", path)
	stop = sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		if err := cmd.Wait(); err != nil {
			t.Errorf("the server ended with %v", err)
		}
	})
	t.Cleanup(stop)
	url = "http://" + public + "/cm/feed"
	wait.For(t, "the server", func() bool { return bodyOf(http.Get(url)) != "" })
	return url, stop
}

func bodyOf(resp *http.Response, err error) string {
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	return string(body)
}

func TestServeArchivesAQuietStreamAndTheRestAtItsStop(t *testing.T) {
	t.Parallel()
	srv, file := redistest.Start(t), filepath.Join(t.TempDir(), "archive.db")
	add := func(n int) (last string) {
		code, ids, problems := cli(t, strings.Repeat("{\"a\":\"hello\"}\n", n), "append", "--redis", srv.URL(), "cm/feed")
		if code != exitOK {
			t.Fatal(problems)
		}
		return strings.Fields(ids)[n-1]
	}
	replay := func(want int, args ...string) {
		code, out, problems := cli(t, "", append([]string{"replay", "--redis", srv.URL(), "cm/feed", "-o", "id"}, args...)...)
		if got := len(strings.Fields(out)); code != exitOK || got != want {
			t.Errorf("replay %v: %d of %d records, exit code %d: %s", args, got, want, code, problems)
		}
	}
	_, stop := serveFeed(t, srv.URL(), fmt.Sprintf("archive: {file: %q}", file))
	last := add(50)
	wait.For(t, "the watermark", func() bool { return strings.Contains(srv.Do("GET", "emq:{cm}:stream:feed:archived"), last) })
	add(13)
	stop()

	// Nothing was trimmed, so readers without the archive get everything.
	replay(63, "--from", "5m")
	url, stop := serveFeed(t, srv.URL(), "")
	if body := bodyOf(http.Get(url)); strings.Count(body, "hello") != 63 {
		t.Errorf("GET without the archive: %s", body)
	}
	stop()

	srv.Do("FLUSHALL")
	replay(63, "--archive", file)
}
