package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// dataServer is a process of "serve --data DIR shop/orders".
type dataServer struct {
	*exec.Cmd
	url, banner string
}

func dataCommand(t *testing.T, dir string, env []string, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(wait.Lifetime(t), os.Args[0], append([]string{"serve", "--data", dir, "shop/orders", "--listen", "127.0.0.1:0", "--health", "off"}, args...)...)
	cmd.Env = slices.Concat(os.Environ(), []string{"EVTLOG_REDIS_URL=", "PATH="}, env)
	return cmd
}

func serveData(t *testing.T, dir string, env []string, args ...string) dataServer {
	t.Helper()
	s := dataServer{Cmd: dataCommand(t, dir, env, args...)}
	s.Stderr = t.Output()
	out, err := s.StdoutPipe()
	if err == nil {
		err = s.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.end(syscall.SIGTERM) })
	for lines := bufio.NewScanner(out); !strings.Contains(s.banner, "evtlog doctor"); s.banner += lines.Text() + "\n" {
		if !lines.Scan() {
			t.Fatalf("serve ended after %q", s.banner)
		}
	}
	s.url = strings.Fields(s.banner)[1]
	return s
}

func (s dataServer) end(signal os.Signal) error {
	_ = s.Process.Signal(signal)
	return s.Wait()
}

// post appends the numbers from first to below end, each with a request of its own.
func (s dataServer) post(t *testing.T, first, end int) {
	t.Helper()
	for n := first; n < end; n++ {
		res, err := http.Post(s.url+"/shop/orders", "application/json", strings.NewReader(fmt.Sprint(n)))
		if err != nil {
			t.Fatal(err)
		}
		text, _ := io.ReadAll(res.Body)
		_ = res.Body.Close()
		if res.StatusCode != http.StatusNoContent {
			t.Fatalf("POST %d: %s: %s", n, res.Status, text)
		}
	}
}

// send makes one POST, with an idempotency key unless that is "". The status is 0 without a reply.
func (s dataServer) send(query, idempotencyKey, body string) (status int, header http.Header) {
	req, err := http.NewRequest(http.MethodPost, s.url+"/shop/orders"+query, strings.NewReader(body))
	if err != nil {
		return 0, nil
	}
	if idempotencyKey != "" {
		req.Header.Set("Idempotency-Key", idempotencyKey)
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, nil
	}
	_ = res.Body.Close()
	return res.StatusCode, res.Header
}

// wantNumbers checks that the stream has exactly the numbers below end, in order.
func wantNumbers(t *testing.T, end int, where ...string) {
	t.Helper()
	var records []struct{ Data int }
	decode(t, &records, append([]string{"replay", "shop/orders"}, where...)...)
	for i, r := range records {
		if r.Data != i {
			t.Fatalf("record %d is %d", i, r.Data)
		}
	}
	if len(records) != end {
		t.Fatalf("%d records, want %d", len(records), end)
	}
}

func TestDataSurvivesKill(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "new")
	s := serveData(t, dir, nil)
	if !strings.Contains(s.banner, "the in-process Redis") || !strings.Contains(s.banner, "keeps the last 1000 ") {
		t.Errorf("it printed:\n%s", s.banner)
	}
	if out, err := dataCommand(t, dir, nil).CombinedOutput(); err == nil || !bytes.Contains(out, []byte("is locked by another process")) {
		t.Errorf("a second server: %v: %s", err, out)
	}
	s.post(t, 0, 200)
	_ = s.end(syscall.SIGKILL)

	s = serveData(t, dir, nil)
	wantNumbers(t, 200, "--server", s.url)
	s.post(t, 200, 201)
	wantNumbers(t, 201, "--server", s.url)
	if err := s.end(syscall.SIGTERM); err != nil {
		t.Errorf("the stop: %v", err)
	}
}

// The erasure leaves the first records only in the history.
func TestBackupRestores(t *testing.T) {
	t.Parallel()
	dir, copied := t.TempDir(), filepath.Join(t.TempDir(), "backup")
	s := serveData(t, dir, nil)
	s.post(t, 0, 10)
	wantExit(t, exitOK, "", "99", "append", "shop/orders", "--key", "ada", "--server", s.url)
	wantExit(t, exitUnavailable, "--server", "", "replay", "shop/orders", "--archive", filepath.Join(dir, "archive.db"))
	_ = s.end(syscall.SIGTERM)
	wantExit(t, exitOK, `"archive_records": 11`, "", "stream", "info", "shop/orders", "--data", dir, "-o", "json")
	wantExit(t, exitOK, "", "", "erase", "shop/orders", "ada", "--data", dir, "--yes")

	s = serveData(t, dir, nil)
	s.post(t, 10, 20)
	wantExit(t, exitOK, "20 records", "", "backup", "--server", s.url, "--to", copied)
	restored := serveData(t, copied, nil)
	restored.post(t, 20, 21)
	wantNumbers(t, 21, "--server", restored.url)

	if err := os.RemoveAll(filepath.Join(dir, "history", "shop")); err != nil {
		t.Fatal(err)
	}
	wantExit(t, exitFailed, "verification failed", "", "backup", "--server", s.url, "--to", copied+"2")
	if left, _ := filepath.Glob(copied + "2*"); len(left) > 0 {
		t.Errorf("a failed backup left %s", left)
	}
}

func TestArchiveCommandsTakeTheDataDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := serveData(t, dir, nil)
	wantExit(t, exitUnavailable, "locked", "", "archive", "compact", "--data", dir, "--yes")
	wantExit(t, exitUnavailable, "locked", "", "restore", "--data", dir, "--yes")
	s.post(t, 0, 5)
	wantExit(t, exitOK, "", "99", "append", "shop/orders", "--key", "ada", "--server", s.url)
	_ = s.end(syscall.SIGTERM)
	wantExit(t, exitOK, "7 records", "", "archive", "verify", "--data", dir) // one record stores the settings
	wantExit(t, exitUsage, "Use --data", "", "erase", "shop/orders", "ada", "--archive", filepath.Join(dir, "archive.db"), "--bucket", filepath.Join(dir, "history"), "--yes")
	wantExit(t, exitOK, "", "", "erase", "shop/orders", "ada", "--data", dir, "--yes")
	wantExit(t, exitUsage, "--archive", "", "archive", "compact", "--data", dir, "--archive", "other.db", "--yes")
	wantExit(t, exitOK, "compacted", "", "archive", "compact", "--data", dir, "--yes")
	if err := os.Remove(filepath.Join(dir, "archive.db")); err != nil {
		t.Fatal(err)
	}
	wantExit(t, exitOK, "unknown (records after the last upload", "", "restore", "--data", dir, "--yes")
	wantNumbersAndGap(t, 5, "--data", dir)
}

func TestDurabilityFlagAppliesToTheNamedStreams(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	wantExit(t, exitOK, "durability commit:", "", "serve", "--check", "--data", dir, "--durability", "commit", "shop/orders")
	wantExit(t, exitOK, "a crash loses", "", "serve", "--check", "--data", dir, "--durability", "batch:10", "shop/orders")
	wantExit(t, exitUsage, "batch:N", "", "serve", "--check", "--data", dir, "--durability", "always", "shop/orders")
	wantExit(t, exitUsage, "without a STREAM", "", "serve", "--check", "--data", dir, "--durability", "commit")
}

// wantExit checks the exit code of a command, and that it prints text. It returns the standard output.
func wantExit(t *testing.T, want int, text, stdin string, args ...string) string {
	t.Helper()
	code, out, stderr := cli(t, stdin, args...)
	if code != want || !strings.Contains(out+stderr, text) {
		t.Fatalf("%v: exit %d, want %d and %q: %.300s%s", args, code, want, text, out, stderr)
	}
	return out
}

func TestCommandsThroughServer(t *testing.T) {
	const token = "0123456789abcdef"
	dir, redis := t.TempDir(), redistest.Start(t)
	s := serveData(t, dir, []string{"EVTLOG_HTTP_TOKENS=" + writeFile(t, "tokens", token+" append shop/orders")}, "--redis", redis.URL())
	t.Setenv("EVTLOG_SERVER", s.url)
	wantExit(t, exitUsage, "EVTLOG_TOKEN", "", "tail", "shop/orders", "--from", "1h")
	t.Setenv("EVTLOG_TOKEN", token)
	wantExit(t, exitUsage, "all streams", "", "backup", "--to", filepath.Join(dir, "backup"))
	wantExit(t, exitUsage, "all streams", "", "replay", "shop/orders", "--reverse")

	large := strings.Repeat(`"`+strings.Repeat("x", 10_000)+"\"\n", 120) // more than a request, and than a page
	ids := wantExit(t, exitOK, "", large, "append", "shop/orders")
	ids += wantExit(t, exitOK, "", `{"b":1.50,"a":"<é>"}`, "append", "shop/orders", "--key", "a&b")
	ids += wantExit(t, exitOK, "", `{"fields":{"flat":"1"}}`, "append", "shop/orders", "--records")
	wantExit(t, exitOK, ids, "", "replay", "shop/orders", "-o", "id")
	id := strings.Fields(ids)
	for _, flags := range []string{"--from " + id[120], "--key a&b", "--key other", "--limit 2", "--from 1h --to " + id[1], "--from 2099-01-01", "--to 2000-01-01"} {
		args := strings.Fields("replay shop/orders " + flags)
		if got, want := wantExit(t, exitOK, "", "", args...), wantExit(t, exitOK, "", "", append(args, "--redis", redis.URL())...); got != want {
			t.Errorf("%s: %.200q, and from Redis %.200q", flags, got, want)
		}
	}

	ctx, interrupt := context.WithCancel(wait.Context(t))
	defer interrupt()
	want, out := id[120]+"\n", &watchedBuffer{}
	out.then = func() {
		want += wantExit(t, exitOK, "", "2", "append", "shop/orders", "--key", "a&b")
		out.then = interrupt
	}
	if code := run(ctx, strings.Fields("tail shop/orders --key a&b --from 1h -o id"), nil, out, t.Output()); code != exitOK || out.String() != want {
		t.Errorf("tail: exit %d, %q, want %q", code, out, want)
	}
}

// serveFeed runs a server of cm/feed as a process, with further lines of configuration. It returns
// the stream's URL, and a function that stops the server with SIGTERM.
func serveFeed(t *testing.T, redis, more string) (url string, stop func()) {
	t.Helper()
	return serveFeedWith(t, redis, "keep_last: 100000, durability: batch:10000", more)
}

// serveFeedWith is like serveFeed, with the given settings for the stream.
func serveFeedWith(t *testing.T, redis, settings, more string) (url string, stop func()) {
	t.Helper()
	public, path := redistest.FreeAddr(t), filepath.Join(t.TempDir(), "serve.yaml")
	config := fmt.Sprintf("redis: {url: %q}\nstreams: [{name: cm/feed, %s}]\nhttp: {listen: %q, console: true}\nhealth: {listen: \"off\"}\n%s", redis, settings, public, more)
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd, _, _ := startCommand(t, t.Output(), "serve", "--config", path)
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
	emptyArchive(t, file)
	_, stop := serveFeed(t, srv.URL(), fmt.Sprintf("archive: {file: %q}", file))
	last := add(50)
	wait.For(t, "the watermark", func() bool { return strings.Contains(srv.Do("GET", "emq:{cm}:stream:feed:archived"), last) })
	add(13)
	stop()

	// Nothing was trimmed, so readers without the archive get everything.
	replay(63, "--from", "5m")
	url, stop := serveFeedWith(t, srv.URL(), "external_archive: true", "")
	if body := bodyOf(http.Get(url)); strings.Count(body, "hello") != 63 {
		t.Errorf("GET without the archive: %s", body)
	}
	stop()

	srv.Do("FLUSHALL")
	replay(63, "--archive", file)
}

func TestServeReadsANewPasswordOnHangup(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	path := filepath.Join(t.TempDir(), "serve.yaml")
	rotate := func(password string) {
		srv.Do("ACL", "SETUSER", "app", "on", "resetpass", ">"+password, "~*", "&*", "+@all")
		srv.Do("CLIENT", "KILL", "USER", "app")
		config := `{redis: {url: "redis://app:` + password + "@" + srv.Addr + `"}, streams: [{name: q/s}], health: {listen: "off"}}`
		if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	rotate("old")
	cmd, _, out := startCommand(t, io.Discard, "serve", "--config", path, "--listen", "127.0.0.1:0")
	line, err := out.ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	rotate("new")
	_ = cmd.Process.Signal(syscall.SIGHUP)
	resp, err := http.Post(strings.Fields(line)[1]+"/q/s", "application/json", strings.NewReader("{}"))
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusNoContent {
		t.Errorf("POST: %s", resp.Status)
	}
	_ = cmd.Process.Signal(syscall.SIGTERM)
	if err := cmd.Wait(); err != nil {
		t.Errorf("it ended with %v", err)
	}
}

func TestCommandsWorkAboveTheMemoryLimit(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	cli(t, "{}\n", "append", "q/s", "--redis", srv.URL())
	srv.Do("XGROUP", "CREATE", "emq:{q}:stream:s", "g", "0")
	srv.Do("CONFIG", "SET", "maxmemory", "1")
	for _, line := range []string{"dead list q/s", "replay q/s", "stream list", "group list q/s", "group pause q/s g", "group resume q/s g"} {
		if code, _, stderr := cli(t, "", append(strings.Fields(line), "--redis", srv.URL())...); code != exitOK {
			t.Errorf("%s: exit %d: %s", line, code, stderr)
		}
	}
}
