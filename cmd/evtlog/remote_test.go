package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/evtlog/evtlog/internal/admin/doctor"
	"github.com/evtlog/evtlog/internal/http/server"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

const (
	adminToken   = "admin-0123456789abcdef"
	readToken    = "read-0123456789abcdef"
	appendToken  = "append-0123456789abcdef"
	limitedToken = "limited-0123456789abcdef"
	writeToken   = "write-0123456789abcdef"

	allTokens = adminToken + " admin\n" + readToken + " read\n" + appendToken + " append\n" +
		limitedToken + " append shop/orders\n" + writeToken + " write-only\n"
)

// shop is a server with tokens whose worker refuses the key order-42. The ordered group "mail" is stuck at
// the first of that key's two records, and the group "audit" has dead-lettered both.
type shop struct {
	dataServer
	dir string
	env []string
	// records are the IDs of order-1, order-42, order-42 and order-2.
	records []string

	mu sync.Mutex
	// mailed contains the data of each record that the worker has accepted for "mail".
	mailed []int
}

func startShop(t *testing.T, dir string, env []string) *shop {
	t.Helper()
	s := &shop{dir: dir}
	worker := httptest.NewServer(http.HandlerFunc(s.work))
	t.Cleanup(worker.Close)
	s.env = append(slices.Clone(env), "EVTLOG_HTTP_TOKENS="+writeFile(t, "tokens", allTokens), fmt.Sprintf(
		"EVTLOG_CONSUMERS=[{stream: shop/orders, group: mail, push: %q, ordered: true, max_deliveries: -1}, {stream: shop/orders, group: audit, push: %q, max_deliveries: 1}]",
		worker.URL+"/mail", worker.URL+"/audit"))
	s.dataServer = serveData(t, dir, s.env)
	s.fill(t)
	return s
}

// fill appends the records, and waits until both groups have failed on the key order-42.
func (s *shop) fill(t *testing.T) {
	t.Helper()
	dir := s.dir
	for n, key := range []string{"order-1", "order-42", "order-42", "order-2"} {
		s.records = append(s.records, strings.TrimSpace(wantExit(t, exitOK, "", fmt.Sprint(n), "append", "shop/orders", "--key", key, "--data", dir)))
	}
	wait.For(t, "a stuck key and two letters", func() bool {
		var groups []groupView
		decode(t, &groups, "group", "list", "shop/orders", "--data", dir)
		if len(groups) != 2 || groups[0].Lag.Records != 0 || groups[1].Lag.Records != 2 {
			return false
		}
		pending := s.pending(t)
		return len(pending) == 2 && pending[0].LastError != "" && len(s.deadLetters(t)) == 2
	})
}

func (s *shop) work(w http.ResponseWriter, r *http.Request) {
	var record struct {
		Key  string
		Data int
	}
	if err := json.NewDecoder(r.Body).Decode(&record); err != nil || record.Key == "order-42" && (record.Data == 1 || r.URL.Path == "/audit") {
		http.Error(w, "account is frozen", http.StatusInternalServerError)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.URL.Path == "/mail" {
		s.mailed = append(s.mailed, record.Data)
	}
}

func (s *shop) hasMailed(data int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.mailed, data)
}

func (s *shop) pending(t *testing.T) (list []pendingView) {
	t.Helper()
	decode(t, &list, "pending", "list", "shop/orders", "--data", s.dir)
	return list
}

// deadLetters returns the open dead letters.
func (s *shop) deadLetters(t *testing.T) (list []deadLetterView) {
	t.Helper()
	decode(t, &list, "dead", "list", "shop/orders", "--data", s.dir)
	return list
}

// changingValue matches the JSON fields whose values change over time.
var changingValue = regexp.MustCompile(`"(idle_ms|behind_ms|attempts|failed_at|next_try)": .*`)

// state returns the records, groups, pending records and dead letters as text.
func (s *shop) state(t *testing.T) (state string) {
	t.Helper()
	for _, line := range []string{"replay", "group list", "pending list", "dead list --all"} {
		state += wantExit(t, exitOK, "", "", append(strings.Fields(line), "shop/orders", "--data", s.dir, "-o", "json")...)
	}
	var stream streamView
	decode(t, &stream, "stream", "info", "shop/orders", "--data", s.dir)
	return fmt.Sprint(changingValue.ReplaceAllString(state, ""), stream.RedisRecords)
}

// step is one command, which is run with --data or --server.
type step struct {
	command, args string
	// want is part of its output.
	want string
	kind stepKind
}

type stepKind int

const (
	reads stepKind = iota
	// appends is allowed by an append token.
	appends
	// needsAdmin changes something, or shows what only an admin may see.
	needsAdmin
	// rejected cannot apply to a running server.
	rejected
	// standsAlone takes neither flag.
	standsAlone
)

// steps returns each command, in an order in which all succeed.
func (s *shop) steps(t *testing.T) []step {
	var audit groupView
	decode(t, &audit, "group", "info", "shop/orders", "audit", "--data", s.dir)
	letters, stuck := s.deadLetters(t), s.records[1]
	const forNodes, alone = "only manages archive nodes", "Stop that process"
	return []step{
		{"version", "", "evtlog", standsAlone},
		{"demo", "", "does not connect to a server", rejected},
		{"serve", "shop/orders --listen 127.0.0.1:0 --health off", "is locked by another process", rejected},
		{"restore", "--yes", alone, rejected},
		{"archive compact", "--yes", alone, rejected},
		{"archive repair", "--yes", alone, rejected},
		{"archive verify", "", alone, rejected},
		{"archive create", filepath.Join(t.TempDir(), "new.db"), "created", standsAlone},
		{"archive serve", "", forNodes, rejected},
		{"archive status", "", forNodes, rejected},
		{"archive transfer", "", forNodes, rejected},
		{"archive remove", "", forNodes, rejected},
		{"archive recover", "", forNodes, rejected},

		{"replay", "shop/orders --key order-2", s.records[3], reads},
		{"replay", "shop/orders --reverse --key order-42 --limit 1", s.records[2], reads},
		{"tail", "shop/orders --from 1h", s.records[0], reads},
		{"stream list", "", "shop/orders.dead", reads},
		{"stream info", "shop/orders", s.records[3], reads},
		{"stream configure", "shop/orders", "5m0s", reads},
		{"group list", "shop/orders", "audit", reads},
		{"group info", "shop/orders mail", "mail", reads},
		{"pending list", "shop/orders", "account is frozen", reads},
		{"dead list", "shop/orders --key order-42", letters[1].ID.String(), reads},
		{"dead retry", "shop/orders --dry-run", "open", reads},
		{"dead drop", "shop/orders --dry-run", "open", reads},
		{"group seek", "shop/orders audit --to oldest --dry-run", "true", reads},
		{"group delete", "shop/orders audit --dry-run", "audit", reads},
		{"erase", "shop/orders order-42 --dry-run", "would erase  4 records", reads},
		{"stream trim", "shop/orders --keep-last 1 --dry-run", "would trim  3 records", reads},
		{"stream delete", "shop/orders --dry-run", "would delete", reads},

		{"doctor", "", "account is frozen", needsAdmin},
		{"backup", "--to " + filepath.Join(t.TempDir(), "backup"), "4 records", needsAdmin},
		{"group pause", "shop/orders audit", "true", needsAdmin},
		{"group remove-member", "shop/orders audit " + audit.Members[0].Name + " --min-idle 1ms --yes", "removed", needsAdmin},
		{"dead drop", "shop/orders --yes --id " + letters[0].ID.String(), "dropped", needsAdmin},
		{"dead retry", "shop/orders --yes", "retried", needsAdmin},
		{"group seek", "shop/orders audit --to end --yes", "false", needsAdmin},
		{"group resume", "shop/orders audit", "false", needsAdmin},
		{"group delete", "shop/orders audit --yes", "deleted group", needsAdmin},
		{"pending retry", "shop/orders mail " + stuck, stuck, needsAdmin},
		{"pending dead-letter", "shop/orders mail --yes " + stuck, "order-42", needsAdmin},
		{"stream trim", "shop/orders --keep-last 3 --yes", "trimmed  1 record\n", needsAdmin},
		{"erase", "shop/orders order-1 --yes", "erased  1 record,", needsAdmin},
		{"stream delete", "shop/orders --yes", "deleted", needsAdmin},
		{"append", "shop/orders", "EVT", appends},
	}
}

// run runs a step with the given connection flags. It interrupts tail after its first output.
func (c step) run(t *testing.T, where ...string) (code int, output string) {
	t.Helper()
	ctx, interrupt := context.WithCancel(wait.Context(t))
	defer interrupt()
	out := &watchedBuffer{then: func() {}}
	if c.command == "tail" {
		out.then = interrupt
	}
	if c.kind == standsAlone {
		where = nil
	}
	var stderr strings.Builder
	code = run(ctx, slices.Concat(strings.Fields(c.command), strings.Fields(c.args), where), strings.NewReader("7\n"), out, &stderr)
	return code, out.String() + stderr.String()
}

func (c step) check(t *testing.T, where ...string) {
	t.Helper()
	if code, output := c.run(t, where...); (code == exitOK) == (c.kind == rejected) || !strings.Contains(output, c.want) {
		t.Errorf("%s %s %v: exit %d, want %q: %s", c.command, c.args, where, code, c.want, output)
	}
}

// checkComplete checks that the steps cover every command.
func checkComplete(t *testing.T, steps []step) {
	t.Helper()
	for _, name := range leafCommands((&app{}).command()) {
		if !slices.ContainsFunc(steps, func(c step) bool { return c.command == name }) {
			t.Errorf("%q is missing in this test", name)
		}
	}
}

// checkReopenedAfterDelete checks that the server has reopened the deleted stream and restarted its
// consumers.
func (s *shop) checkReopenedAfterDelete(t *testing.T) {
	t.Helper()
	wait.For(t, "the push of the record after the deletion", func() bool { return s.hasMailed(7) })
	if out := wantExit(t, exitOK, "", "", "replay", "shop/orders", "--data", s.dir); strings.Count(out, "\n") != 1 || len(s.deadLetters(t)) > 0 {
		t.Errorf("after the deletion and one append, the stream has %s", out)
	}
}

// The admin socket must work without a token, even if the directory's path is too long for a
// socket.
func TestEveryCommandThroughAdminSocket(t *testing.T) {
	t.Parallel()
	s := startShop(t, filepath.Join(t.TempDir(), strings.Repeat("d", 100)), nil)
	steps := s.steps(t)
	checkComplete(t, steps)
	for _, c := range steps {
		c.check(t, "--data", s.dir)
	}
	s.checkReopenedAfterDelete(t)
	if info, err := os.Stat(filepath.Join(s.dir, "server")); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("the folder of the socket: %v, %v", info, err)
	}
}

func TestEveryCommandThroughServerURL(t *testing.T) {
	s := startShop(t, t.TempDir(), nil)
	steps, before := s.steps(t), s.state(t)
	for token, allowed := range map[string][]stepKind{
		readToken: {reads}, appendToken: {reads, appends}, limitedToken: {appends}, writeToken: {appends}, "": {},
	} {
		t.Setenv("EVTLOG_TOKEN", token)
		for _, c := range steps {
			readsRecords := c.command == "replay" || c.command == "tail"
			switch {
			case c.kind == rejected || c.kind == standsAlone || token == limitedToken && readsRecords:
			case !slices.Contains(allowed, c.kind):
				if code, output := c.run(t, "--server", s.url); code != exitUsage || !strings.Contains(output, "token") {
					t.Errorf("%s %s with the token %q: exit %d: %s", c.command, c.args, token, code, output)
				}
			case c.kind == reads:
				c.check(t, "--server", s.url)
			}
		}
	}
	if after := s.state(t); after != before {
		t.Fatalf("refused commands and dry runs have changed\n%s\ninto\n%s", before, after)
	}
	t.Setenv("EVTLOG_TOKEN", adminToken)
	for _, c := range steps {
		switch c.command { // these reject the flag, so they never reach the directory's lock
		case "serve":
			c.want = "--server"
		case "restore", "archive compact", "archive repair", "archive verify":
			c.want = "Stop the server"
		}
		c.check(t, "--server", s.url)
	}
	s.checkReopenedAfterDelete(t)
}

func TestStuckKeyIsNamedAndReleased(t *testing.T) {
	t.Parallel()
	s := startShop(t, t.TempDir(), nil)
	stuck, waiting := s.records[1], s.records[2]
	lines := strings.Split(wantExit(t, exitOK, "", "", "pending", "list", "shop/orders", "--data", s.dir), "\n")
	for i, want := range []string{
		`^mail +` + stuck + ` .* "order-42" +\d+ +\d{4}-\d\d-\d\d [\d:.]+ +".*account is frozen.*"$`,
		`^mail +` + waiting + ` .* "order-42" +\d+ +after ` + stuck + ` +-$`,
	} {
		if !regexp.MustCompile(want).MatchString(lines[i+1]) {
			t.Errorf("the line %q is not %s", lines[i+1], want)
		}
	}
	wantExit(t, exitOK, "more than 1 pending", "", "pending", "list", "shop/orders", "--limit", "1", "--data", s.dir)
	wantExit(t, exitOK, "[]", "", "pending", "list", "shop/orders", "--key", "order-1", "-o", "json", "--data", s.dir)
	wantExit(t, exitNotFound, "mial", "", "pending", "list", "shop/orders", "--group", "mial", "--data", s.dir)

	var list []doctor.Diagnosis
	decode(t, &list, "doctor", "--data", s.dir)
	i := slices.IndexFunc(list, func(d doctor.Diagnosis) bool { return d.Check == "group shop/orders/mail" })
	if i < 0 || list[i].State != doctor.Warning || !regexp.MustCompile(stuck+` \(key "order-42"\).*account is frozen`).MatchString(list[i].Detail) {
		t.Errorf("doctor: %+v", list)
	}

	wantExit(t, exitUsage, "--yes", "", "pending", "dead-letter", "shop/orders", "mail", stuck, "--data", s.dir)
	if s.hasMailed(2) {
		t.Fatal("the key has continued before it was released")
	}
	wantExit(t, exitOK, "", "", "pending", "dead-letter", "shop/orders", "mail", stuck, "--yes", "--data", s.dir)
	wait.For(t, "the next record of the key", func() bool { return s.hasMailed(2) })
	wantExit(t, exitNotFound, stuck, "", "pending", "retry", "shop/orders", "mail", stuck, "--data", s.dir)
}

// The in-process Redis starts empty, so each command must load the stream from the archive and
// store its change there. The killed server leaves a stale socket behind.
func TestCommandsOpenADirectoryWithoutAServer(t *testing.T) {
	t.Setenv("PATH", "")
	t.Setenv("EVTLOG_REDIS_SERVER", "")
	s := startShop(t, t.TempDir(), nil)
	letters := s.deadLetters(t)
	noError(t, s.end(syscall.SIGTERM))
	_ = serveData(t, s.dir, nil).end(syscall.SIGKILL)
	for _, c := range []step{
		{"tail", "shop/orders", "no server or program", rejected},
		{"stream list", "-o jsonl", `"groups":2`, reads},
		{"doctor", "", "group shop/orders/mail", reads},
		{"group pause", "shop/orders mail", "", needsAdmin},
		{"group list", "shop/orders", "mail (paused)", reads},
		{"dead drop", "shop/orders --yes --id " + letters[0].ID.String(), "", needsAdmin},
		{"dead list", "shop/orders --all", "dropped", reads},
		{"dead retry", "shop/orders --yes", "", needsAdmin},
		{"dead list", "shop/orders --all", "retried", reads},
		{"group delete", "shop/orders audit --yes", "", needsAdmin},
		{"group info", "shop/orders audit", "not found", rejected},
		{"append", "shop/orders --key new", "EVT", appends},
		{"replay", "shop/orders --key new", `"data":7`, reads},
	} {
		c.check(t, "--data", s.dir)
	}
}

// Without tokens, the HTTP port allows only the console's operations, and only on served streams.
func TestRemovalWithoutTokensRequiresAdminSocket(t *testing.T) {
	t.Parallel()
	const binaryKey = "ada\xff"
	dir := t.TempDir()
	s := serveData(t, dir, nil, "shop/old")
	for _, key := range []string{binaryKey, "ada\ufffd"} {
		wantExit(t, exitOK, "", "1", "append", "shop/old", "--key", key, "--data", dir)
	}
	noError(t, s.end(syscall.SIGTERM))
	s = serveData(t, dir, nil)
	s.post(t, 0, 2)
	for _, line := range []string{"erase shop/orders ada", "stream delete shop/orders", "stream trim shop/orders --keep-last 1"} {
		wantExit(t, exitUsage, "--data DIR", "", append(strings.Fields(line), "--yes", "--server", s.url)...)
	}
	wantExit(t, exitNotFound, "mail", "", "group", "pause", "shop/orders", "mail", "--server", s.url)
	wantExit(t, exitNotFound, "that this server serves", "", "stream", "info", "shop/old", "--server", s.url)
	if out := wantExit(t, exitOK, "shop/orders", "", "stream", "list", "--server", s.url); strings.Contains(out, "shop/old") {
		t.Errorf("the port lists a stream that is not served: %s", out)
	}
	wantExit(t, exitOK, "shop/old", "", "stream", "list", "--data", dir)
	wantExit(t, exitOK, `"data":1`, "", "replay", "shop/old", "--data", dir)
	wantExit(t, exitNotFound, "that this server serves", "", "replay", "shop/old", "--reverse", "--server", s.url)
	wantExit(t, exitUsage, "in-process Redis", "", "stream", "list", "--data", dir, "--redis", "redis://127.0.0.1:1")
	wantExit(t, exitOK, "erased  1 record,", "", "erase", "shop/old", binaryKey, "--yes", "--data", dir)
	wantExit(t, exitOK, "would erase  1 record,", "", "erase", "shop/old", "ada\ufffd", "--dry-run", "--data", dir)
	wantExit(t, exitOK, "deleted", "", "stream", "delete", "shop/old", "--yes", "--data", dir)
	wantExit(t, exitOK, "would erase  0 records", "", "erase", "shop/old", "ada\ufffd", "--dry-run", "--data", dir)
	wantNumbers(t, 2, "--data", dir)

	for name, c := range map[string]struct {
		body, header, value string
		status              int
	}{
		"the command line":     {`{}`, "Content-Type", "application/json", http.StatusOK},
		"another site":         {`{}`, "Sec-Fetch-Site", "cross-site", http.StatusForbidden},
		"another origin":       {`{}`, "Origin", "http://example.com", http.StatusForbidden},
		"a form":               {`{}`, "Content-Type", "text/plain", http.StatusBadRequest},
		"a name for this host": {`{}`, "Host", "example.com", http.StatusForbidden},
		"an unknown member":    {`{"Only":"x"}`, "Content-Type", "application/json", http.StatusBadRequest},
	} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, s.url+"/operation.json?name=ListStreams", strings.NewReader(c.body))
		noError(t, err)
		req.Header.Set("Content-Type", "application/json")
		req.Header.Set(c.header, c.value)
		req.Host = req.Header.Get("Host")
		res, err := http.DefaultClient.Do(req)
		noError(t, err)
		text, _ := io.ReadAll(res.Body)
		_ = res.Body.Close()
		if res.StatusCode != c.status {
			t.Errorf("%s: %s: %s", name, res.Status, text)
		}
	}
}

// startServer runs a server of shop/orders in this process, and returns its URL.
func startServer(t *testing.T, redis *redistest.Server, archive server.Archive) string {
	t.Helper()
	cfg, err := server.Load("", func(string) (string, bool) { return "", false })
	noError(t, err)
	cfg.Redis.URL, cfg.Archive, cfg.Streams = redis.URL(), archive, []server.Stream{{Name: "shop/orders"}}
	cfg.HTTP.Listen, cfg.HTTP.Tokens, cfg.Health.Listen = "127.0.0.1:0", writeFile(t, "tokens", allTokens), "off"
	s, err := server.Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
	noError(t, err)
	t.Cleanup(func() { _ = s.Stop(context.Background()) })
	return s.URL()
}

func TestCommandsThroughAServerWithNodes(t *testing.T) {
	t.Setenv("EVTLOG_TOKEN", adminToken)
	node := serveNode(t, []string{"archive", "serve"}, newNode(t, "a"), "--bootstrap")
	t.Setenv("EVTLOG_SERVER", startServer(t, redistest.Start(t, "--appendonly", "yes"), server.Archive{Cluster: "c", Nodes: []string{node.address}, Bucket: t.TempDir()}))
	wantExit(t, exitOK, "", "1\n2\n", "append", "shop/orders", "--key", "ada")
	wantExit(t, exitUsage, "Omit --no-archive", "", "stream", "trim", "shop/orders", "--keep-last", "1", "--no-archive", "--yes")
	wantExit(t, exitOK, "trimmed  1 record\n", "", "stream", "trim", "shop/orders", "--keep-last", "1", "--yes")
	wantExit(t, exitOK, `"archive_records": 2`, "", "stream", "info", "shop/orders", "-o", "json")
	wantExit(t, exitOK, "erased  2 records", "", "erase", "shop/orders", "ada", "--yes")
	var list []doctor.Diagnosis
	decode(t, &list, "doctor")
	for _, check := range []string{"leader", "bucket", "archived shop/orders", "persistence"} {
		if stateOf(list, check) != doctor.OK {
			t.Errorf("%s is %q in %+v", check, stateOf(list, check), list)
		}
	}
}

func TestCommandsThroughAServerWithoutAnArchive(t *testing.T) {
	t.Setenv("EVTLOG_TOKEN", adminToken)
	redis := redistest.Start(t)
	t.Setenv("EVTLOG_SERVER", startServer(t, redis, server.Archive{}))
	wantExit(t, exitOK, "", "1\n2\n", "append", "shop/orders")
	wantExit(t, exitUsage, "Add --no-archive", "", "stream", "trim", "shop/orders", "--keep-last", "1", "--yes")
	wantExit(t, exitOK, "trimmed  1 record\n", "", "stream", "trim", "shop/orders", "--keep-last", "1", "--no-archive", "--yes")
	redis.Kill()
	wantExit(t, exitUnavailable, "redis   failed", "", "doctor")
}

func TestTruncatedServerReplyFails(t *testing.T) {
	t.Parallel()
	broken := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, `{"progress":"one object"}`) }))
	defer broken.Close()
	wantExit(t, exitFailed, "the change may have been made", "", "erase", "shop/orders", "ada", "--yes", "--server", broken.URL)
}
