package integration

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// goCode finds the blocks of Go in a document.
var goCode = regexp.MustCompile("(?s)```go\n(.*?)\n```")

// TestReadmeProgram does what the README says: it saves the first program in a folder beside
// the clone, and runs the commands below it. The program runs twice, with an empty PATH. Only the
// compiler keeps its PATH: without a C compiler it would build most packages a second time.
func TestReadmeProgram(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../README.md")
	if err != nil {
		t.Fatal(err)
	}
	program := goCode.FindStringSubmatch(string(text))
	commands := regexp.MustCompile("(?s)```\n(go mod init.*?)```").FindStringSubmatch(string(text))
	if program == nil || commands == nil {
		t.Fatal("the README has no program, or does not say how to run it")
	}
	if n := strings.Count(program[1], "github.com/evtlog/"); n != 3 {
		t.Errorf("a program with a consumer and an archive imports %d of our packages, want 3", n)
	}
	withoutPath := filepath.Join(t.TempDir(), "without-path")
	if err := os.WriteFile(withoutPath, []byte("PATH= EVTLOG_REDIS_SERVER= exec \"$@\"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	clone, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "main.go"), []byte(program[1]), 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	shell := exec.CommandContext(ctx, "sh", "-e", "-c", strings.Replace(commands[1], "../evtlog", clone, 1)+"go run .")
	shell.Dir = dir
	shell.Env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" '-exec=sh "+withoutPath+"'")
	out, err := shell.CombinedOutput()
	if err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	for _, word := range []string{"runs on the stand-in", "appended EVT", "mail for EVT", "ada 12.5", "drained <nil>"} {
		if n := strings.Count(string(out), word); n != 2 {
			t.Errorf("two runs have printed %q %d times:\n%s", word, n, out)
		}
	}
}

// surroundings is what the fragments in the documents take for granted.
const surroundings = `package main

import (
	"context"
	"database/sql"
	"errors"
	"log"
	"os"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

type Paid struct { Customer string; Total float64 }
type Placed struct{}

var (
	k *runtime.Stream
	s struct{ orders *runtime.Stream }
	o struct{ ID string; Version evtlog.ID }
	last evtlog.ID
	request, requestID string
	addresses []string
	data evtlog.Field
	placed, paid, record []evtlog.Field
	bill evtlog.Handler
	insertAll func(context.Context, []evtlog.Delivery) error
	remindIfUnpaid func(context.Context, string) error
	fileOrNodes, nodes *client.Client
	redis runtime.Redis
	db *sql.DB
	relay func(context.Context, *sql.DB, *runtime.Stream) error
	system *actor.ActorSystem
	pid *actor.PID
	toActor func(*actor.RootContext, *actor.PID) evtlog.Handler
)

func main() {}
`

// TestDocumentedCode compiles the fragments of Go in the documents.
func TestDocumentedCode(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("../docs/*.md")
	if err != nil {
		t.Fatal(err)
	}
	recipes, err := os.ReadFile("recipes/recipes_test.go")
	if err != nil {
		t.Fatal(err)
	}
	program, fragments := surroundings, 0
	for _, file := range append(files, "../README.md") {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range goCode.FindAllStringSubmatch(string(text), -1) {
			if strings.HasPrefix(m[1], "package main") {
				continue // TestReadmeProgram runs it
			}
			if strings.Contains(string(recipes), "\n"+m[1]+"\n") {
				continue // package recipes runs it
			}
			program += "\nfunc _(ctx context.Context, t *testing.T, rt *runtime.Runtime, orders *runtime.Stream, mail evtlog.Handler, id evtlog.ID) {{\n" + statements(m[1]) + "\n}}\n"
			fragments++
		}
	}
	if fragments < 6 {
		t.Errorf("only %d fragments were found", fragments)
	}
	path := filepath.Join(t.TempDir(), "main.go")
	if err := os.WriteFile(path, []byte(program), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("go", "build", "-o", os.DevNull, path).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s\n%s", err, out, program)
	}
}

// statements makes a fragment complete: it may be a value or the fields of one, and "…"
// stands for what is left out.
func statements(fragment string) string {
	fragment = strings.NewReplacer("{ … }", "{ _, _ = rec, err }", "\n…\n", "\n_ = err\n").Replace(fragment)
	fragment = regexp.MustCompile(`(?m)^runtime\.`).ReplaceAllString(fragment, "_ = $0")
	if regexp.MustCompile(`^\w+: `).MatchString(fragment) {
		return "_ = runtime.ConsumerConfig{\n" + fragment + "\n}"
	}
	for _, declared := range regexp.MustCompile(`(?m)^(\w+(?:, \w+)*) :=`).FindAllStringSubmatch(fragment, -1) {
		names := slices.DeleteFunc(strings.Split(declared[1], ", "), func(name string) bool { return name == "_" })
		fragment += "\n_ = []any{" + strings.Join(names, ", ") + "}"
	}
	return fragment
}
