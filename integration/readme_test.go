package integration

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

const readmePath = "../README.md"

var update = flag.Bool("update", false, "rewrite the figures of the README from docs/bench/targets.json")

// readme has the blocks of the README. The tests of this file run each of them.
type readme struct {
	serve, requests, tests, program, runProgram, gameserver, archivecluster, peldrain string
}

var (
	fencedBlock   = regexp.MustCompile("(?s)```(\\w*)\n(.*?)\n```")
	inlineCommand = regexp.MustCompile("`(go |evtlog |curl |\\./|scripts/)[^`\n]*`")
)

// parseReadme returns an error if a block is missing, or if no test would run a block or a command.
func parseReadme(text string) (readme, error) {
	var r readme
	byBeginning := map[string]*string{
		"go run ./cmd/evtlog serve":        &r.serve,
		"curl":                             &r.requests,
		"./scripts/test.sh":                &r.tests,
		"package main":                     &r.program,
		"go mod init":                      &r.runProgram,
		"go run ./examples/gameserver":     &r.gameserver,
		"go run ./examples/archivecluster": &r.archivecluster,
		"go run ./examples/peldrain":       &r.peldrain,
	}
	for _, m := range fencedBlock.FindAllStringSubmatch(text, -1) {
		language, block := m[1], m[2]
		known := language == "text" // the picture
		for beginning, field := range byBeginning {
			if strings.HasPrefix(block, beginning) {
				*field = block
				known = true
				delete(byBeginning, beginning)
			}
		}
		if !known {
			return r, fmt.Errorf("no test runs this block of the README:\n%s", block)
		}
	}
	for beginning := range byBeginning {
		return r, fmt.Errorf("no block of the README begins with %q", beginning)
	}
	if command := inlineCommand.FindString(text); command != "" {
		return r, fmt.Errorf("no test runs %s of the README: make it a block", command)
	}
	return r, nil
}

func readText(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func loadReadme(t *testing.T) readme {
	t.Helper()
	r, err := parseReadme(readText(t, readmePath))
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestReadmeHasNoUntestedCommand(t *testing.T) {
	t.Parallel()
	// A test cannot run all tests, so that command must be the one of CI.
	tests := strings.TrimPrefix(loadReadme(t).tests, "./")
	if !strings.Contains(readText(t, "../.ci/run"), "\n"+tests+" --tools") {
		t.Errorf(".ci/run does not run %s", tests)
	}
	for _, added := range []string{"```sh\nmake\n```", "```sh\ncurl example.org\n```", "Run `evtlog demo`."} {
		if _, err := parseReadme(readText(t, readmePath) + added); err == nil {
			t.Errorf("a README with %q is accepted", added)
		}
	}
}

// shell returns a shell that runs a block in the clone, which is a fresh one in CI. Each program
// that "go run" starts there gets flags, an empty PATH, and an empty working directory, so that it
// cannot rely on any file. A copy of the clone would prove no more, and be compiled a second time.
func shell(t *testing.T, block, flags string) *exec.Cmd {
	t.Helper()
	home := t.TempDir()
	starter := filepath.Join(t.TempDir(), "start")
	script := fmt.Sprintf(`cd %q && PATH= EVTLOG_REDIS_SERVER= XDG_CACHE_HOME=$PWD exec "$@" %s`, home, flags)
	if err := os.WriteFile(starter, []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(wait.Lifetime(t), "sh", "-e", "-c", block)
	cmd.Dir, cmd.Stderr = "..", t.Output()
	cmd.Env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" '-exec=sh "+starter+"'", "EVTLOG_HEALTH_LISTEN=off")
	return cmd
}

func printedBy(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// serveUntilCleanup starts the server of a shell, and waits until it has a page at url.
func serveUntilCleanup(t *testing.T, cmd *exec.Cmd, url string) {
	t.Helper()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	out := bufio.NewReader(pipe)
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) // as Ctrl-C does
		_, _ = io.Copy(t.Output(), out)
		_ = cmd.Wait()
	})
	if _, err := out.Peek(1); err != nil { // the compiler may take longer than wait.For allows
		t.Fatalf("%s has printed nothing: %v", cmd, err)
	}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	wait.For(t, "a page at "+url, func() bool {
		reply, err := client.Get(url)
		if err != nil {
			return false
		}
		defer reply.Body.Close()
		return reply.StatusCode == http.StatusOK
	})
}

// TestReadmeProgram saves the program in a new folder, and runs the commands below it. They must
// print what their comments say.
func TestReadmeProgram(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	r := loadReadme(t)
	clone, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	cmd := shell(t, strings.Replace(r.runProgram, "../evtlog", clone, 1), "")
	cmd.Dir = t.TempDir()
	if err := os.WriteFile(filepath.Join(cmd.Dir, "main.go"), []byte(r.program), 0o600); err != nil {
		t.Fatal(err)
	}
	var want string
	for _, m := range regexp.MustCompile(`# (.*)`).FindAllStringSubmatch(r.runProgram, -1) {
		want += m[1] + "\n"
	}
	if got := printedBy(t, cmd); got != want || want == "" {
		t.Errorf("the runs have printed\n%swant\n%s", got, want)
	}
}

// TestLongReadmeCommands runs the server and the three uses. Only the ports differ from the README.
func TestLongReadmeCommands(t *testing.T) {
	long.Test(t)
	r := loadReadme(t)
	t.Run("serve", func(t *testing.T) {
		address := redistest.FreeAddr(t)
		serveUntilCleanup(t, shell(t, r.serve, "--listen "+address), "http://"+address+"/console/")
		reply := printedBy(t, shell(t, strings.ReplaceAll(r.requests, "127.0.0.1:4437", address), ""))
		if strings.Count(reply, `"key":"ada","data":{"total":12.5}`) != 1 {
			t.Errorf("the read after the append has printed %q", reply)
		}
	})
	t.Run("gameserver", func(t *testing.T) {
		address := redistest.FreeAddr(t)
		serveUntilCleanup(t, shell(t, r.gameserver, "-addr "+address), "http://"+address+"/")
	})
	t.Run("archivecluster", func(t *testing.T) { t.Log(printedBy(t, shell(t, r.archivecluster, ""))) })
	t.Run("peldrain", func(t *testing.T) { t.Log(printedBy(t, shell(t, r.peldrain, ""))) })
}

// figureRows are the rows of the README's table. The text below it says that JetStream wins the last one.
var figureRows = []struct{ name, work, durability string }{
	{"pipeline", "In Go: append, archive, an ordered group and two followers", "both sync each second"},
	{"pipeline-parquet", "The same, and evtlog also writes Parquet", "both sync each second"},
	{"serve-post", "The server: 64 connections send single events", "both sync each write"},
	{"serve-post-vs-default", "The same, both with their defaults", "evtlog syncs each write, JetStream every two minutes"},
}

// recordedRun is the part of docs/bench/targets.json that the README shows.
type recordedRun struct {
	Host struct{ Cores int }
	Rows []struct {
		Name           string
		Product, Limit float64
	}
}

// speeds returns the events per second of evtlog and of JetStream in a row.
func (run recordedRun) speeds(t *testing.T, name string) (ours, theirs float64) {
	for _, row := range run.Rows {
		if row.Name == name && row.Product > 0 && row.Limit > 0 {
			return row.Product, row.Limit
		}
	}
	t.Fatalf("the recorded run has no figures for %s", name)
	return 0, 0
}

// TestReadmeFigures compares the README's table with the recorded run. scripts/bench.sh rewrites it, with -update.
func TestReadmeFigures(t *testing.T) {
	t.Parallel()
	var run recordedRun
	if err := json.Unmarshal([]byte(readText(t, "../docs/bench/targets.json")), &run); err != nil {
		t.Fatal(err)
	}
	table := fmt.Sprintf("Events per second beside NATS JetStream, on %d cores. The events are GitHub's webhooks, of about 2 kB, with 10,000 keys.\n\n", run.Host.Cores)
	table += "| work | durability | evtlog | JetStream |\n|---|---|--:|--:|\n"
	var ours, theirs float64
	for _, row := range figureRows {
		ours, theirs = run.speeds(t, row.name)
		table += fmt.Sprintf("| %s | %s | %.1f k | %.1f k |\n", row.work, row.durability, ours/1000, theirs/1000)
	}
	if ours >= theirs {
		t.Error("JetStream no longer wins the last row: correct the README's text")
	}
	text := readText(t, readmePath)
	marks := regexp.MustCompile(`(?s)(<!-- figures -->).*(<!-- end of figures -->)`)
	want := marks.ReplaceAllString(text, "$1\n"+table+"\n$2")
	if *update {
		if err := os.WriteFile(readmePath, []byte(want), 0o600); err != nil {
			t.Fatal(err)
		}
	} else if text != want || !marks.MatchString(text) {
		t.Errorf("run scripts/bench.sh docs, because the README lacks these figures:\n%s", table)
	}
}
