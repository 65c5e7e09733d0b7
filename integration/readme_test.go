package integration

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/evtlog/evtlog/internal/demo/devredis"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/signals"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

const readmePath = "../README.md"

// readme holds the code blocks of the README. The tests in this file run each block, except
// for consumer, which TestDocumentedCode compiles, and tests, which CI runs.
type readme struct {
	serve, requests, reply, tests              string
	program, runProgram, consumer              string
	demo, gameserver, archivecluster, peldrain string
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
		`[{"id":`:                          &r.reply,
		"greet :=":                         &r.consumer,
		"go run ./cmd/evtlog demo":         &r.demo,
		"go mod init":                      &r.runProgram,
		"go run ./examples/gameserver":     &r.gameserver,
		"go run ./examples/archivecluster": &r.archivecluster,
		"go run ./examples/peldrain":       &r.peldrain,
	}
	for _, m := range fencedBlock.FindAllStringSubmatch(text, -1) {
		language, block := m[1], m[2]
		known := language == "text" // the diagram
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
	tests := loadReadme(t).tests
	if !strings.Contains(readText(t, "../.ci/run"), "\nscripts/minimal-path.sh "+tests+"\n") {
		t.Errorf(".ci/run does not run %s exactly as printed, with a minimal PATH", tests)
	}
	for _, added := range []string{"```sh\nmake\n```", "```sh\ncurl example.org\n```", "Run `evtlog demo`."} {
		if _, err := parseReadme(readText(t, readmePath) + added); err == nil {
			t.Errorf("a README with %q is accepted", added)
		}
	}
}

// shell returns a command that runs a README block in the root of the repository. Each program that
// "go run" starts receives flags, an empty PATH and an empty working directory, so that it cannot
// depend on local files. The repository is not copied, because a copy would be compiled again and
// CI already uses a fresh clone.
func shell(t *testing.T, block, flags string) *exec.Cmd {
	t.Helper()
	home := t.TempDir()
	starter := filepath.Join(t.TempDir(), "start")
	script := fmt.Sprintf(`cd %q && PATH= EVTLOG_REDIS_SERVER= HOME=$PWD XDG_CACHE_HOME=$PWD exec "$@" %s`, home, flags)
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

// serveUntilCleanup runs a server command until the test ends, and waits until url returns 200.
func serveUntilCleanup(t *testing.T, cmd *exec.Cmd, url string) {
	t.Helper()
	cmd.SysProcAttr = devredis.OwnProcessGroup()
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
		_ = signals.SendToGroup(cmd.Process, syscall.SIGINT) // as Ctrl-C does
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

func TestReadmeProgramLinksFewModules(t *testing.T) {
	t.Parallel()
	const maxModules = 46
	program := filepath.Join(t.TempDir(), "main.go")
	if err := os.WriteFile(program, []byte(loadReadme(t).program), 0o600); err != nil {
		t.Fatal(err)
	}
	// These are the dep lines of "go version -m", including evtlog itself, but nothing is compiled.
	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", "{{with .Module}}{{.Path}}{{end}}", program)
	cmd.Stderr = t.Output()
	printed := printedBy(t, cmd)
	modules := slices.Compact(slices.Sorted(strings.FieldsSeq(printed)))
	if len(modules) == 0 || len(modules) > maxModules || strings.Contains(printed, "minio") {
		t.Errorf("the program links %d modules, want at most %d and no S3 client: %v", len(modules), maxModules, modules)
	}
}

// TestLongReadmeCommands runs the server, the demo and the three examples. Only the ports differ from the README.
func TestLongReadmeCommands(t *testing.T) {
	long.Test(t)
	r := loadReadme(t)
	t.Run("serve", func(t *testing.T) {
		address := redistest.FreeAddr(t)
		serveUntilCleanup(t, shell(t, r.serve, "--listen "+address), "http://"+address+"/console/")
		reply := printedBy(t, shell(t, strings.ReplaceAll(r.requests, "127.0.0.1:4437", address), ""))
		idAndTime := regexp.MustCompile(`"id":"\w+","at":"[^"]+"`)
		if !strings.Contains(idAndTime.ReplaceAllString(reply, ""), idAndTime.ReplaceAllString(r.reply, "")) {
			t.Errorf("the read after the append has printed %q", reply)
		}
	})
	t.Run("demo", func(t *testing.T) {
		address := redistest.FreeAddr(t)
		serveUntilCleanup(t, shell(t, r.demo, "--listen "+address), "http://"+address+"/")
	})
	t.Run("gameserver", func(t *testing.T) {
		address := redistest.FreeAddr(t)
		serveUntilCleanup(t, shell(t, r.gameserver, "-addr "+address), "http://"+address+"/")
	})
	t.Run("archivecluster", func(t *testing.T) { t.Log(printedBy(t, shell(t, r.archivecluster, ""))) })
	t.Run("peldrain", func(t *testing.T) { t.Log(printedBy(t, shell(t, r.peldrain, ""))) })
}
