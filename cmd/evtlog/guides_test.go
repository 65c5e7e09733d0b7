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

// recipeBlock finds the configurations and the commands of a guide.
var recipeBlock = regexp.MustCompile("(?s)```(yaml|sh)\n(.*?)```")

// defaultServerURL matches the server's address in a guide, but not a test's port such as 44379.
var defaultServerURL = regexp.MustCompile(`http://127\.0\.0\.1:4437\b`)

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

// recipe follows docs/operate/scaling.md and docs/operate/backup.md in a temporary directory. In addition to
// the guides' group "mail", it runs the group "audit", which it pauses after the first records.
type recipe struct {
	t     *testing.T
	dir   string
	redis *redistest.Server
	// wipesRedis empties redis before each start of the server.
	wipesRedis bool
	worker     *groupWorker
	// addresses replaces the addresses in the guides with those of the test.
	addresses *strings.Replacer
	nodes     []dataServer
	// common is the part of the configuration that stays the same in all steps.
	common string

	server dataServer
	// ids contains the IDs of all appended records, and lines the output of replay for them.
	ids   []string
	lines string
}

const (
	serveLine = "evtlog serve --config evtlog.yaml"

	directoryStep = "Step 1: Start with a data directory"
	redisStep     = "Step 2: Switch to your own Redis"
	nodesStep     = "Step 3: Move the archive to three nodes"
	s3Step        = "Step 4: Move the history to S3"
)

func newRecipe(t *testing.T) *recipe {
	r := &recipe{t: t, dir: t.TempDir(), redis: redistest.Start(t), worker: &groupWorker{ids: map[string][]string{}}}
	worker, s3 := httptest.NewServer(r.worker), s3test.Start()
	t.Cleanup(worker.Close)
	t.Cleanup(s3.Close)
	pairs := []string{
		"http://127.0.0.1:8080", worker.URL, "s3://events/prod", s3.URL,
		"redis://127.0.0.1:6379", r.redis.URL(), "redis://127.0.0.1:6380", redistest.Start(t).URL(),
	}
	for _, port := range []string{"7461", "7462", "7463", "7471", "7472", "7473"} {
		pairs = append(pairs, "127.0.0.1:"+port, redistest.FreeAddr(t))
	}
	r.addresses = strings.NewReplacer(pairs...)
	return r
}

// follow applies the configurations and runs the commands under the given headings of a guide.
func (r *recipe) follow(guide string, headings ...string) {
	r.t.Helper()
	for _, heading := range headings {
		for _, block := range r.blocks(guide, heading) {
			switch language, code := block[1], block[2]; {
			case language == "sh":
				for line := range strings.Lines(strings.ReplaceAll(code, "\\\n", "")) {
					r.run(strings.TrimSpace(line))
				}
			case strings.HasPrefix(code, "streams:"):
				r.common = code + r.addresses.Replace("  - {stream: shop/orders, group: audit, push: 'http://127.0.0.1:8080/audit'}\n")
			default:
				r.configure(code)
			}
		}
	}
}

// blocks returns the matches of recipeBlock between a heading and the next one.
func (r *recipe) blocks(guide, heading string) [][]string {
	r.t.Helper()
	page, err := os.ReadFile(filepath.Join("../../docs/operate", guide+".md"))
	if err != nil {
		r.t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")
	blocks := recipeBlock.FindAllStringSubmatch(r.addresses.Replace(section), -1)
	if len(blocks) == 0 {
		r.t.Fatalf("the %s guide has no code under %q", guide, heading)
	}
	return blocks
}

// run runs one command line of a guide, and checks its result.
func (r *recipe) run(line string) {
	r.t.Helper()
	line = defaultServerURL.ReplaceAllLiteralString(line, r.server.url)
	switch words := strings.Fields(line); {
	case words[0] == "redis-server": // newRecipe has started both Redis servers
	case words[0] != "evtlog":
		cmd := exec.CommandContext(r.t.Context(), words[0], words[1:]...)
		cmd.Dir = r.dir
		r.output(cmd)
	case words[1] == "archive":
		r.nodes = append(r.nodes, r.start(line, words[slices.Index(words, "--listen")+1]))
	case words[1] == "serve":
		r.serve(line)
	case words[1] == "replay":
		if got := r.output(r.command(strings.TrimSuffix(line, "| wc -l"))); got != r.lines {
			r.t.Fatalf("%s printed\n%s\nwant\n%s", line, got, r.lines)
		}
	case words[1] == "group":
		if got := wantExit(r.t, exitOK, "", "", words[1:]...); !strings.Contains(got, r.ids[len(r.ids)-1]) {
			r.t.Fatalf("%s shows no group at the newest record:\n%s", line, got)
		}
	default:
		r.copy(line)
	}
}

func (r *recipe) output(cmd *exec.Cmd) string {
	r.t.Helper()
	cmd.Stderr = r.t.Output()
	out, err := cmd.Output()
	if err != nil {
		r.t.Fatalf("%s: %v", cmd, err)
	}
	return string(out)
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
	if err := os.WriteFile(filepath.Join(r.dir, "evtlog.yaml"), []byte(r.common+block), 0o600); err != nil {
		r.t.Fatal(err)
	}
}

// serve starts the server, checks its data, and appends more records.
func (r *recipe) serve(line string) {
	r.t.Helper()
	if r.wipesRedis {
		r.redis.Do("FLUSHALL")
	}
	r.server = r.start(line, "evtlog replay")
	r.verifyAndAppend()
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
	if !strings.Contains(line, "--nodes") || strings.Contains(line, "--from events") || strings.Contains(line, "--dry-run") {
		return // only filled nodes are known to need their bucket
	}
	line = regexp.MustCompile(`--bucket \S+`).ReplaceAllString(line, "")
	line = regexp.MustCompile(`--to \S+`).ReplaceAllString(line, "$0-other")
	if out, err := r.command(line).CombinedOutput(); err == nil || !strings.Contains(string(out), "--bucket") {
		r.t.Fatalf("%s: %v: %s", line, err, out)
	}
}

// awaitAcknowledgements waits until no record is pending, so that a backup causes no redelivery.
func (r *recipe) awaitAcknowledgements() {
	for _, group := range []string{"mail", "audit"} {
		wait.For(r.t, "the last acknowledgement", func() bool { return r.info(group).Pending == 0 })
	}
}

func (r *recipe) remove(paths ...string) {
	for _, path := range paths {
		if err := os.RemoveAll(filepath.Join(r.dir, path)); err != nil {
			r.t.Fatal(err)
		}
	}
}

func (r *recipe) killNodes() {
	for _, node := range r.nodes {
		_ = node.end(syscall.SIGKILL)
	}
}

// wantAuditToCatchUp resumes the paused group, which must receive every record that it has missed.
func (r *recipe) wantAuditToCatchUp() {
	r.t.Helper()
	r.change("resume", "audit")
	r.wantPushed("audit")
}

// moveToNodes follows the first three steps of the scaling guide, and stops the server.
func (r *recipe) moveToNodes() {
	r.t.Helper()
	r.follow("scaling", directoryStep)
	r.stop()
	r.follow("scaling", redisStep)
	r.awaitUpload("events")
	r.stop()
	r.follow("scaling", nodesStep)
	r.stop()
}

// The test also runs with Redis wiped before each start, because data in Redis could hide an
// incomplete restore.
func TestScalingGuidePreservesData(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	for name, wipe := range map[string]bool{"as on the page": false, "Redis is wiped": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRecipe(t)
			r.wipesRedis = wipe
			r.moveToNodes()
			r.follow("scaling", s3Step)
			r.stop()
			r.remove("events", "history", "before-s3")
			r.serve(serveLine)
			r.wantAuditToCatchUp()
		})
	}
}

// The backup of a running server is served in place of its original, and then moves its bucket to S3.
func TestABackupContinuesGroupsAndIdempotencyKeys(t *testing.T) {
	t.Parallel()
	r := newRecipe(t)
	r.follow("scaling", directoryStep)
	r.awaitAcknowledgements()
	r.copy("evtlog backup --server " + r.server.url + " --to monday")
	_ = r.server.end(syscall.SIGKILL)

	r.remove("events")
	r.run("cp -a monday events")
	r.serve(serveLine)
	r.awaitUpload("events")
	r.stop()

	r.follow("scaling", "Use S3 with a data directory")
	r.remove("events/history", "before-s3")
	r.serve(serveLine)
	r.wantAuditToCatchUp()
}

func TestBackupGuideRestoresADataDirectory(t *testing.T) {
	t.Parallel()
	r := newRecipe(t)
	r.follow("scaling", directoryStep)
	r.awaitAcknowledgements()
	r.follow("backup", "Back up a data directory", "Verify a backup")
	_ = r.server.end(syscall.SIGKILL)
	r.follow("backup", "Restore a data directory")
	r.wantAuditToCatchUp()
}

func TestBackupGuideRestoresOntoNewRedisAndNodes(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	r := newRecipe(t)
	r.moveToNodes()
	r.follow("backup", "Back up an archive cluster", "Verify a backup")
	r.killNodes()
	r.redis.Kill()
	r.remove("events", "history")
	r.follow("backup", "Start empty nodes", "Load the backup", "Restart the servers")
	r.wantAuditToCatchUp()
}

func TestBackupGuideRecoversRecordsNewerThanTheBackup(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	for _, heading := range []string{"Restore with a surviving Redis or bucket", "Restore from the bucket alone"} {
		t.Run(heading, func(t *testing.T) {
			t.Parallel()
			r := newRecipe(t)
			r.moveToNodes()
			r.follow("backup", "Back up an archive cluster")
			r.serve(serveLine)
			r.stop()
			r.killNodes()
			r.follow("backup", "Start empty nodes", heading)
			r.configure(r.addresses.Replace(`redis: {url: "redis://127.0.0.1:6379"}
archive: {cluster: shop, nodes: ["127.0.0.1:7471", "127.0.0.1:7472", "127.0.0.1:7473"], bucket: history}`))
			r.serve(serveLine)
			r.wantAuditToCatchUp()
		})
	}
}
