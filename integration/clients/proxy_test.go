//go:build tooltests

package clients

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/http/server"
	"github.com/evtlog/evtlog/internal/testing/browser"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// nginxConfig keeps nginx close to its defaults. To work without root, nginx runs as a single
// process and stores all of its files in one directory.
const nginxConfig = `daemon off; master_process off; pid pid; error_log error.log;
events {}
http {
	access_log off;
	client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
	server {
		listen %s;
		location /streams/ { proxy_pass http://%s/; client_max_body_size 8m; }
		location / { proxy_pass %s; }
	}
}`

// startNginx starts a reverse proxy that forwards /streams/ to streams and all other paths to
// pages. It returns the proxy's URL.
func startNginx(t *testing.T, streams, pages string) string {
	t.Helper()
	path, _ := exec.LookPath("nginx")
	path = cmp.Or(path, "/usr/sbin/nginx") // /usr/sbin is often missing from a user's PATH
	requireTool(t, path)
	dir, address := t.TempDir(), redistest.FreeAddr(t)
	if err := os.WriteFile(filepath.Join(dir, "conf"), fmt.Appendf(nil, nginxConfig, address, streams, pages), 0o600); err != nil {
		t.Fatal(err)
	}
	nginx := newClient("nginx")
	nginx.run(t, dir, path, "-p", dir, "-c", "conf")
	wait.For(t, "nginx listens", func() bool {
		select {
		case <-nginx.ended:
			t.Fatalf("nginx ended: %s", &nginx.stderr)
		default:
		}
		conn, err := net.Dial("tcp", address)
		return err == nil && conn.Close() == nil
	})
	return "http://" + address
}

// deployment is "evtlog serve", its Redis, and a program that appends.
type deployment struct {
	t      *testing.T
	redis  *redistest.Server
	cfg    server.Config
	server *server.Server
	log    *runtime.Stream
}

func deploy(t *testing.T, keep evtlog.Keep, origin string) *deployment {
	t.Helper()
	d := &deployment{t: t, redis: redistest.Start(t, "--appendonly", "yes")}
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis: runtime.Redis{URL: d.redis.URL()}, Streams: []runtime.StreamConfig{{Name: "shop/orders", Retention: keep}},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	d.log = rt.Stream("shop/orders")
	d.cfg = server.Config{
		Redis: server.Redis{URL: d.redis.URL()}, Streams: []server.Stream{{Name: "shop/orders"}},
		HTTP: server.HTTP{Listen: redistest.FreeAddr(t), Origins: []string{origin}}, Health: server.Health{Listen: "off"},
		StopTimeout: timearg.Duration(20 * time.Second),
	}
	d.start()
	t.Cleanup(d.stop)
	return d
}

func (d *deployment) start() {
	var err error
	d.server, err = server.Start(d.t.Context(), d.cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d *deployment) stop() {
	if err := d.server.Stop(context.Background()); err != nil {
		d.t.Error(err)
	}
}

func (d *deployment) append(n int) (ids []string) {
	for range n {
		id, err := d.log.Append(d.t.Context())
		if err != nil {
			d.t.Fatal(err)
		}
		ids = append(ids, id.String())
	}
	return ids
}

// newPage returns a page without content, and its origin.
func newPage(t *testing.T, name string) (p *page, origin string) {
	p = &page{client: newClient(name)}
	srv := httptest.NewServer(p)
	t.Cleanup(srv.Close)
	return p, srv.URL
}

// open gives the page its content, and opens it in a browser of its own.
func (p *page) open(t *testing.T, address, html string) *browser.Page {
	t.Helper()
	p.client.mu.Lock()
	p.html = html
	p.client.mu.Unlock()
	b, err := browser.Start(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	tab, err := b.Open(address, browser.View{Width: 1280, Height: 900})
	if err != nil {
		t.Fatal(err)
	}
	return tab
}

// wantExactly waits until the clients have read the IDs, each once and in order.
func wantExactly(t *testing.T, ids []string, clients ...*client) {
	t.Helper()
	for _, c := range clients {
		c.await(t, len(ids))
		c.mu.Lock()
		got := slices.Clone(c.ids)
		c.mu.Unlock()
		if !slices.Equal(got, ids) {
			t.Fatalf("%s has read %v, want %v", c.name, got, ids)
		}
	}
}

// eventStreams counts the requests for server-sent events that lines mention.
func eventStreams(lines []string) int { return strings.Count(strings.Join(lines, " "), "live=sse") }

// Each outage lasts until the pages have tried to reconnect during it.
func TestClientsSurviveRestartsBehindNginx(t *testing.T) {
	t.Parallel()
	same, samePages := newPage(t, "the page of the same origin")
	other, otherOrigin := newPage(t, "the page of another origin")
	d := deploy(t, evtlog.Keep{}, otherOrigin)
	proxy := startNginx(t, d.cfg.HTTP.Listen, samePages)
	streams := proxy + "/streams"
	html := snippet(t, "Follow a stream in a browser", streams)
	tabs := []*browser.Page{same.open(t, proxy, html), other.open(t, otherOrigin, html)}
	clients := []*client{same.client, other.client, python(t, streams), javaScript(t, "Follow a stream in Node.js", streams)}
	ids := d.append(20)
	wantExactly(t, ids, clients...)

	d.stop()
	ids = append(ids, d.append(20)...)
	for _, tab := range tabs {
		wait.For(t, "the page gets the proxy's error", func() bool { return eventStreams(tab.Errors()) > 0 })
	}
	d.start()
	ids = append(ids, d.append(20)...)
	wantExactly(t, ids, clients...)

	ids = append(ids, d.append(20)...)
	d.redis.Stop()
	for i, before := range []int{eventStreams(tabs[0].Requests()), eventStreams(tabs[1].Requests())} {
		wait.For(t, "the page reconnects", func() bool { return eventStreams(tabs[i].Requests()) > before })
	}
	d.redis.Restart()
	ids = append(ids, d.append(20)...)
	wantExactly(t, ids, clients...)
}

// sleepingPhoneScript records the page's console errors and defines wake, which immediately fires
// the page's latest timer of more than a minute.
const sleepingPhoneScript = `<script>
const errors = [], realTimeout = setTimeout
let wake
console.error = (...words) => errors.push(words.join(" "))
setTimeout = (f, ms) => { if (ms > 60_000) wake = f; return realTimeout(f, ms) }
</script>`

// lossyWriter drops the bytes of a response once dead is set, and leaves the connection open.
type lossyWriter struct {
	http.ResponseWriter
	dead *atomic.Bool
}

func (w lossyWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w lossyWriter) Write(p []byte) (int, error) {
	if w.dead.Load() {
		return len(p), nil
	}
	return w.ResponseWriter.Write(p)
}

// This test simulates a phone that sleeps. Its connection stops delivering data without being
// closed, and records are trimmed before the phone wakes up.
func TestPageReportsRecordsTrimmedWhileItSlept(t *testing.T) {
	t.Parallel()
	p, origin := newPage(t, "the page")
	d := deploy(t, evtlog.Keep{Last: 3, Exact: true}, origin)
	var asleep atomic.Bool
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: d.cfg.HTTP.Listen})
	network := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if asleep.Load() {
			forward.ServeHTTP(w, r) // a new connection works
			return
		}
		forward.ServeHTTP(lossyWriter{w, &asleep}, r)
		<-r.Context().Done()
	}))
	t.Cleanup(network.Close)
	tab := p.open(t, origin, sleepingPhoneScript+snippet(t, "Follow a stream in a browser", network.URL))
	ids := d.append(1)
	wantExactly(t, ids, p.client)

	asleep.Store(true)
	d.stop() // a running server would still buffer the trimmed records in memory
	ids = append(ids, d.append(10)[7:]...)
	if err := d.log.ArchiveAndTrim(t.Context()); err != nil {
		t.Fatal(err)
	}
	d.start()
	if _, err := browser.Eval[bool](tab, "wake(), true"); err != nil {
		t.Fatal(err)
	}
	wantExactly(t, ids, p.client)
	if _, err := tab.Until(`errors.some(e => e.startsWith("410") && e.includes("missing"))`, time.Minute); err != nil {
		t.Error(err)
	}
}
