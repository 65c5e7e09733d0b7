//go:build tooltests

// Package clients tests evtlog from other languages and tools. It runs the snippets of
// docs/develop/clients.md in a browser, Node.js, Python and curl against a real server, so that the
// documented code is known to work. "scripts/test.sh --tools" installs the required programs.
package clients

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

const (
	records     = 10_000
	batch       = 50
	disconnects = 3
)

// snippet returns the first code block under a heading of docs/develop/clients.md, with the server address
// replaced by url.
func snippet(t *testing.T, heading, url string) string {
	t.Helper()
	text, err := os.ReadFile("../../docs/develop/clients.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "\n## "+heading+"\n")
	_, code, _ := strings.Cut(section, "\n```")
	_, code, _ = strings.Cut(code, "\n")
	code, _, _ = strings.Cut(code, "\n```")
	address := regexp.MustCompile(`(http://127\.0\.0\.1:4437|redis://127\.0\.0\.1:6379)`)
	if !address.MatchString(code) {
		t.Fatalf("the page has no code under %q", heading)
	}
	return address.ReplaceAllString(code, url)
}

func requireTool(t *testing.T, tool string) {
	t.Helper()
	if _, err := exec.LookPath(tool); err != nil {
		t.Fatalf("%s is not installed; scripts/test.sh --tools installs it", tool)
	}
}

// site is an HTTP server for the stream shop/orders. Each client connects through its own proxy, so
// that the test can disconnect it.
type site struct {
	log     *runtime.Stream
	address string
	proxies []*faultproxy.Proxy
}

func newSite(t *testing.T, origins ...string) *site {
	t.Helper()
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis: runtime.Redis{URL: redistest.Start(t).URL()}, Streams: []runtime.StreamConfig{{Name: "shop/orders"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	handler, err := httplog.New(rt, httplog.Options{Authorize: httplog.Public, Origins: origins})
	if err != nil {
		t.Fatal(err)
	}
	srv := httptest.NewServer(handler)
	t.Cleanup(srv.Close)
	t.Cleanup(handler.Drain)
	return &site{log: rt.Stream("shop/orders"), address: srv.Listener.Addr().String()}
}

// url starts a proxy for one client, and returns the proxy's URL.
func (s *site) url(t *testing.T) string {
	proxy := faultproxy.StartRaw(t, s.address)
	s.proxies = append(s.proxies, proxy)
	return "http://" + proxy.Addr
}

// appendAll appends the test's records. Meanwhile it disconnects each client three times in the
// middle of a reply.
func (s *site) appendAll(t *testing.T) (ids []evtid.ID) {
	t.Helper()
	for n := 0; n < records; n += batch {
		fields := make([][]evtlog.Field, batch)
		for i := range fields {
			fields[i] = []evtlog.Field{evtlog.F("n", fmt.Sprint(n+i))}
		}
		receipts, err := s.log.AppendBatch(t.Context(), fields...)
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range receipts {
			ids = append(ids, r.ID)
		}
		if n > 0 && n%(records/(disconnects+1)) == 0 {
			for _, proxy := range s.proxies {
				proxy.CutReplies(1000) // 1,000 bytes are more than the headers and less than a batch
			}
		}
	}
	return ids
}

// client collects the output of an external program that prints the ID of each record it reads.
type client struct {
	name string
	mu   sync.Mutex
	ids  []string
	// ended is closed when the program exits. After that, stderr is safe to read.
	ended  chan struct{}
	stderr bytes.Buffer
}

var idPattern = regexp.MustCompile(`EVT[0-9A-Za-z]{11}`)

func newClient(name string) *client {
	return &client{name: name, ended: make(chan struct{})}
}

// collectIDs stores the first record ID of each line.
func (c *client) collectIDs(lines string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for line := range strings.Lines(lines) {
		if id := idPattern.FindString(line); id != "" {
			c.ids = append(c.ids, id)
		}
	}
}

func (c *client) count() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.ids)
}

// await returns when the client has read n records.
func (c *client) await(t *testing.T, n int) {
	t.Helper()
	wait.For(t, fmt.Sprintf("%s to read %d records", c.name, n), func() bool {
		select {
		case <-c.ended:
			if c.count() < n {
				t.Fatalf("%s ended after %d of %d records: %s", c.name, c.count(), n, &c.stderr)
			}
		default:
		}
		return c.count() >= n
	})
}

// run starts a program until the test ends, and reads what it prints.
func (c *client) run(t *testing.T, dir, name string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	cmd.Stderr = &c.stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(c.ended)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			c.collectIDs(lines.Text())
		}
		if err := cmd.Wait(); err != nil {
			fmt.Fprint(&c.stderr, err)
		}
	}()
	t.Cleanup(func() { <-c.ended })
}

var npmInstall = sync.OnceValues(func() ([]byte, error) {
	return exec.Command("sh", "-c", "npm ls || npm ci --no-audit --no-fund").CombinedOutput()
})

// installNodeModules installs the dependencies in package.json unless they are already present.
func installNodeModules(t *testing.T) {
	t.Helper()
	requireTool(t, "npm")
	if out, err := npmInstall(); err != nil {
		t.Fatalf("npm ci: %v\n%s", err, out)
	}
}

// javaScript runs a snippet with Node.js. The script is written to this directory so that Node.js
// finds node_modules.
func javaScript(t *testing.T, heading, url string) *client {
	installNodeModules(t)
	file, err := os.CreateTemp(".", "snippet-*.tmp.mjs")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Remove(file.Name()) })
	if _, err := file.WriteString(snippet(t, heading, url)); err != nil {
		t.Fatal(err)
	}
	_ = file.Close()
	c := newClient(heading)
	c.run(t, ".", "node", file.Name())
	return c
}

func python(t *testing.T, url string) *client {
	requireTool(t, "python3")
	c := newClient("Python")
	c.run(t, t.TempDir(), "python3", "-c", snippet(t, "Follow a stream in Python", url))
	return c
}

// page serves the browser snippet on its own origin, and receives the snippet's console output.
type page struct {
	client *client
	// html is guarded by client.mu.
	html string
}

// logForwardingScript posts the output of console.log to the page's server, in order.
const logForwardingScript = `<!doctype html><script>
let lines = [], sending = false
const send = async () => {
  while (lines.length > 0) {
    const body = lines.join("\n")
    lines = []
    await fetch("/log", { method: "POST", body })
  }
  sending = false
}
console.log = (...words) => { lines.push(words.join(" ")); if (!sending) { sending = true; setTimeout(send, 10) } }
</script>`

func (p *page) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodPost {
		var body bytes.Buffer
		_, _ = body.ReadFrom(r.Body)
		p.client.collectIDs(body.String())
		return
	}
	p.client.mu.Lock()
	defer p.client.mu.Unlock()
	w.Header().Set("Content-Type", "text/html")
	fmt.Fprint(w, logForwardingScript, p.html)
}

// This test runs the browser, JavaScript and Python snippets while it appends 10,000 records and
// disconnects each client three times. Each client must print every record once and in order.
func TestClientsReadEverything(t *testing.T) {
	t.Parallel()
	p, origin := newPage(t, "Browser")
	s := newSite(t, origin)
	first, err := s.log.Append(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	p.open(t, origin, snippet(t, "Follow a stream in a browser", s.url(t)))
	clients := []*client{p.client, javaScript(t, "Follow a stream in Node.js", s.url(t)), python(t, s.url(t))}
	for _, c := range clients {
		c.await(t, 1)
	}
	want := []string{first.String()}
	for _, id := range s.appendAll(t) {
		want = append(want, id.String())
	}
	for _, c := range clients {
		c.await(t, len(want))
		if strings.Join(c.ids, " ") != strings.Join(want, " ") {
			t.Errorf("%s has read %d records, not the %d that were appended, in their order", c.name, len(c.ids), len(want))
		}
	}
	t.Logf("%d clients have read %d records, cut off %d times", len(clients), len(want), disconnects)
}

func TestCurlSnippetAppendsAndReads(t *testing.T) {
	t.Parallel()
	requireTool(t, "curl")
	s := newSite(t)
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", snippet(t, "Append and read with curl", s.url(t))).Output()
	if err != nil || !strings.Contains(string(out), `"key":"ada","data":{"total":12.5}`) {
		t.Errorf("%s, %v", out, err)
	}
}

// The consumer group snippet must receive every record, even if the record is trimmed from Redis
// before the snippet reads it.
func TestConsumerGroupSnippetReceivesTrimmedRecords(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()},
		Streams: []runtime.StreamConfig{{
			Name: "shop/orders", Retention: evtlog.KeepLast(10), Archive: archivetest.NewMemory(), Durability: runtime.Commit,
		}},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	var want []string
	appendSome := func(n int) {
		for range n {
			id, err := rt.Stream("shop/orders").Append(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			want = append(want, id.String())
		}
	}
	member := javaScript(t, "Join a consumer group through Redis", strings.TrimSuffix(srv.URL(), "/0"))
	appendSome(1) // too few records for a trim, which must wait until the snippet has created its group
	member.await(t, len(want))
	appendSome(200)
	member.await(t, len(want))
	appendSome(200)
	if err := rt.Stream("shop/orders").ArchiveAndTrim(t.Context()); err != nil {
		t.Fatal(err)
	}
	appendSome(200)
	member.await(t, len(want))
	if strings.Join(member.ids, " ") != strings.Join(want, " ") {
		t.Errorf("the consumer was given %d records, not the %d that were appended, in their order", len(member.ids), len(want))
	}
}
