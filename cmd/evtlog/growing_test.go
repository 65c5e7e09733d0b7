package main

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/s3test"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// recipeBlock finds the configurations and the commands of docs/operate/scaling.md.
var recipeBlock = regexp.MustCompile("(?s)```(yaml|sh)\n(.*?)```")

// groupWorker records the IDs that are pushed to each URL path.
type groupWorker struct {
	mu  sync.Mutex
	ids map[string][]string
}

func (p *groupWorker) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ids[r.URL.Path] = append(p.ids[r.URL.Path], regexp.MustCompile(`EVT\w{11}`).FindString(string(body)))
}

func (p *groupWorker) got(group string) []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.ids["/"+group])
}

// recipe runs the blocks of docs/operate/scaling.md in a directory. Beside the page's group "mail" it has
// the group "audit", which it pauses in the first step.
type recipe struct {
	t      *testing.T
	dir    string
	redis  *redistest.Server
	bucket string
	worker *groupWorker
	// common is the part of the configuration that stays the same, and storage the rest.
	common, storage string

	server dataServer
	// ids contains the IDs of all appended records, and lines the output of replay for them.
	ids   []string
	lines string
}

// newRecipe returns the blocks of the page after the first, with addresses of the test's own.
func newRecipe(t *testing.T) (_ *recipe, blocks [][]string) {
	page, err := os.ReadFile("../../docs/operate/scaling.md")
	if err != nil {
		t.Fatal(err)
	}
	r := &recipe{t: t, dir: t.TempDir(), redis: redistest.Start(t), worker: &groupWorker{ids: map[string][]string{}}}
	worker, s3 := httptest.NewServer(r.worker), s3test.Start()
	t.Cleanup(worker.Close)
	t.Cleanup(s3.Close)
	r.bucket = s3.URL
	addresses := strings.NewReplacer("http://127.0.0.1:8080", worker.URL, "redis://127.0.0.1:6379", r.redis.URL(), "s3://events/prod", s3.URL,
		"127.0.0.1:7461", redistest.FreeAddr(t), "127.0.0.1:7462", redistest.FreeAddr(t), "127.0.0.1:7463", redistest.FreeAddr(t))
	blocks = recipeBlock.FindAllStringSubmatch(addresses.Replace(string(page)), -1)
	r.common = blocks[0][2] + fmt.Sprintf("  - {stream: shop/orders, group: audit, push: %q}\n", worker.URL+"/audit")
	return r, blocks[1:]
}

func (r *recipe) command(line string) *exec.Cmd {
	program, err := os.Executable()
	if err != nil {
		r.t.Fatal(err)
	}
	cmd := exec.CommandContext(wait.Context(r.t), program, strings.Fields(line)[1:]...)
	cmd.Dir = r.dir
	cmd.Env = slices.Concat(os.Environ(), []string{
		"PATH=",
		"EVTLOG_REDIS_URL=", "EVTLOG_HTTP_LISTEN=127.0.0.1:0", "EVTLOG_HEALTH_LISTEN=off",
		"EVTLOG_ARCHIVE_LOCAL=1ms", // as if each step took a day
	})
	return cmd
}

// start runs a server or a node until the test ends. It returns once that has printed a text.
func (r *recipe) start(line, text string) dataServer {
	r.t.Helper()
	s := dataServer{Cmd: r.command(line)}
	s.Stderr = r.t.Output()
	out, err := s.StdoutPipe()
	if err == nil {
		err = s.Start()
	}
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = s.end(syscall.SIGKILL) })
	for lines := bufio.NewScanner(out); !strings.Contains(s.banner, text); s.banner += lines.Text() + "\n" {
		if !lines.Scan() {
			r.t.Fatalf("%s ended after %q", line, s.banner)
		}
	}
	s.url = strings.Fields(s.banner)[1]
	return s
}

func (r *recipe) configure(block string) {
	r.storage = block
	if err := os.WriteFile(filepath.Join(r.dir, "evtlog.yaml"), []byte(r.common+block), 0o600); err != nil {
		r.t.Fatal(err)
	}
}

// serve starts the server of a step.
func (r *recipe) serve(line string) {
	r.t.Helper()
	r.server = r.start(line, "evtlog replay")
}

// post appends the order with a number, and returns its ID.
func (r *recipe) post(n int) string {
	r.t.Helper()
	req, err := http.NewRequestWithContext(wait.Context(r.t), http.MethodPost, fmt.Sprintf("%s/shop/orders?key=k%d", r.server.url, n%3), strings.NewReader(fmt.Sprint(n)))
	if err != nil {
		r.t.Fatal(err)
	}
	req.Header.Set("Idempotency-Key", fmt.Sprint("order-", n))
	res, err := http.DefaultClient.Do(req)
	if body := bodyOf(res, err); err != nil || res.StatusCode != http.StatusNoContent {
		r.t.Fatalf("POST %d: %v %s", n, err, body)
	}
	return res.Header.Get("Stream-Next-Offset")
}

func (r *recipe) change(verb, group string) {
	r.t.Helper()
	wantExit(r.t, exitOK, "", "", "group", verb, "shop/orders", group, "--server", r.server.url)
}

func (r *recipe) info(group string) (view groupView) {
	r.t.Helper()
	decode(r.t, &view, "group", "info", "shop/orders", group, "--server", r.server.url)
	return view
}

// wantPushed waits until a group has received the newest record, and checks that it received each
// record exactly once.
func (r *recipe) wantPushed(group string) {
	r.t.Helper()
	wait.For(r.t, "the pushes to "+group, func() bool { return slices.Contains(r.worker.got(group), r.ids[len(r.ids)-1]) })
	if got := r.worker.got(group); !slices.Equal(got, r.ids) {
		r.t.Fatalf("%s got %v, want %v", group, got, r.ids)
	}
}

// verifyAndAppend checks that the data of the earlier steps has survived, and appends more records.
func (r *recipe) verifyAndAppend() {
	r.t.Helper()
	const perStep = 5
	replay := func(more ...string) string {
		return wantExit(r.t, exitOK, "", "", append([]string{"replay", "shop/orders", "--server", r.server.url, "-o", "jsonl"}, more...)...)
	}
	for n, id := range r.ids {
		if got := r.post(n); got != id {
			r.t.Fatalf("the repeat of append %d has the id %s, want %s", n, got, id)
		}
	}
	if got := replay(); got != r.lines {
		r.t.Fatalf("the stream has\n%s\nwant\n%s", got, r.lines)
	}
	if got, want := strings.Count(replay("--key", "k0"), "\n"), (len(r.ids)+2)/3; got != want {
		r.t.Fatalf("a key has %d records, want %d", got, want)
	}
	for range perStep {
		r.ids = append(r.ids, r.post(len(r.ids)))
	}
	r.lines = replay()
	r.wantPushed("mail")
	if len(r.ids) == perStep {
		r.wantPushed("audit")
		r.change("pause", "audit")
		return
	}
	if info := r.info("audit"); !info.Paused || len(r.worker.got("audit")) != perStep {
		r.t.Fatalf("the paused group got %d records: %+v", len(r.worker.got("audit")), info)
	}
}

func (r *recipe) stop() {
	r.t.Helper()
	if err := r.server.end(syscall.SIGTERM); err != nil {
		r.t.Fatalf("the stop: %v", err)
	}
}

// awaitUpload waits for the first object in the bucket of a data directory.
func (r *recipe) awaitUpload(data string) {
	wait.For(r.t, "an upload", func() bool {
		objects, _ := filepath.Glob(filepath.Join(r.dir, data, "history/shop/orders/*.parquet"))
		return len(objects) > 0
	})
}

// copy runs a backup or a restore. It must count all records, and fail without its bucket.
func (r *recipe) copy(line string) {
	r.t.Helper()
	out, err := r.command(line).CombinedOutput()
	if err != nil || !regexp.MustCompile(fmt.Sprintf(`shop/orders:? +%d `, len(r.ids))).Match(out) {
		r.t.Fatalf("%s: %v, want %d records: %s", line, err, len(r.ids), out)
	}
	if !strings.Contains(line, "--nodes") || strings.Contains(line, "--from events") {
		return // only filled nodes are known to need their bucket
	}
	line = regexp.MustCompile(`--bucket \S+`).ReplaceAllString(strings.Replace(line, "--to ", "--to other-", 1), "")
	if out, err := r.command(line).CombinedOutput(); err == nil || !strings.Contains(string(out), "--bucket") {
		r.t.Fatalf("%s: %v: %s", line, err, out)
	}
}

// This test follows docs/operate/scaling.md. It also runs with Redis wiped before each start, because data
// in Redis could hide an incomplete restore.
func TestMigrationGuidePreservesData(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	for name, wipe := range map[string]bool{"as on the page": false, "Redis is wiped": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			followRecipe(t, wipe)
		})
	}
}

func followRecipe(t *testing.T, wipe bool) {
	r, blocks := newRecipe(t)
	step, serve := 0, ""
	for _, block := range blocks {
		if block[1] == "yaml" {
			r.configure(block[2])
			continue
		}
		for line := range strings.Lines(block[2]) {
			switch strings.Fields(line)[1] {
			case "archive":
				r.start(line, "serves at")
			case "serve":
				step, serve = step+1, line
				if wipe {
					r.redis.Do("FLUSHALL")
				}
				r.serve(line)
				r.verifyAndAppend()
				if step == 2 {
					r.awaitUpload("events")
				}
				r.stop()
			default:
				r.copy(line)
			}
		}
	}
	if step != 4 {
		t.Fatalf("the page has %d steps", step)
	}
	for _, old := range []string{"events", "history", "before-s3"} {
		if err := os.RemoveAll(filepath.Join(r.dir, old)); err != nil {
			t.Fatal(err)
		}
	}
	r.serve(serve)
	r.verifyAndAppend()
	r.change("resume", "audit")
	r.wantPushed("audit")
}

// The backup of a running server is served, and then moves its bucket to S3.
func TestABackupContinuesGroupsAndIdempotencyKeys(t *testing.T) {
	t.Parallel()
	const serve = "evtlog serve --config evtlog.yaml"
	r, _ := newRecipe(t)
	r.configure("data: events")
	r.serve(serve)
	r.verifyAndAppend()
	for _, group := range []string{"mail", "audit"} {
		wait.For(t, "the last acknowledgement", func() bool { return r.info(group).Pending == 0 })
	}
	r.copy("evtlog backup --server " + r.server.url + " --to monday")
	_ = r.server.end(syscall.SIGKILL)

	r.configure("data: monday")
	r.serve(serve)
	r.verifyAndAppend()
	r.awaitUpload("monday")
	r.stop()

	r.copy("evtlog backup --data monday --to tuesday")
	r.copy("evtlog restore --from tuesday --data monday --yes --bucket " + r.bucket)
	if err := os.RemoveAll(filepath.Join(r.dir, "monday", "history")); err != nil {
		t.Fatal(err)
	}
	r.serve(serve)
	r.verifyAndAppend()
	r.change("resume", "audit")
	r.wantPushed("audit")
}
