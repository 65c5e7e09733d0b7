package integration

import (
	"go/doc/comment"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/long"
)

// goCode finds the blocks of Go in a document.
var goCode = regexp.MustCompile("(?s)```go\n(.*?)\n```")

// fragmentPrelude declares the imports, types and variables that the documented fragments assume.
const fragmentPrelude = `package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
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
type Seated struct{ Seat int }

var (
	k, stream *runtime.Stream
	s struct{ orders *runtime.Stream }
	o struct{ ID string; Version evtlog.ID }
	last evtlog.ID
	request, requestID string
	addresses []string
	data evtlog.Field
	placed, paid, record []evtlog.Field
	bill, remind evtlog.Handler
	sendMail func(context.Context, evtlog.ID, string) error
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

// TestDocumentedCode compiles the Go fragments of the README, the manual and the root doc.go.
func TestDocumentedCode(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	program := fragmentPrelude
	for _, fragment := range slices.Concat([]string{loadReadme(t).consumer}, fragmentsOfManual(t), fragmentsOfTour(t)) {
		program += "\nfunc _(ctx context.Context, t *testing.T, rt *runtime.Runtime, orders *runtime.Stream, mail evtlog.Handler, id evtlog.ID) {{\n" + statements(fragment) + "\n}}\n"
	}
	path := filepath.Join(t.TempDir(), "main.go")
	if err := os.WriteFile(path, []byte(program), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("go", "build", "-o", os.DevNull, path).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s\n%s", err, out, program)
	}
}

func fragmentsOfManual(t *testing.T) (fragments []string) {
	files, err := filepath.Glob("../docs/*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	recipes := readText(t, "recipes/recipes_test.go")
	for _, file := range files {
		for _, m := range goCode.FindAllStringSubmatch(readText(t, file), -1) {
			if !strings.Contains(recipes, "\n"+m[1]+"\n") { // package recipes runs the others
				fragments = append(fragments, m[1])
			}
		}
	}
	if len(fragments) < 6 {
		t.Errorf("only %d fragments were found in the manual", len(fragments))
	}
	return fragments
}

func fragmentsOfTour(t *testing.T) (fragments []string) {
	file, err := parser.ParseFile(token.NewFileSet(), "../doc.go", nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range new(comment.Parser).Parse(file.Doc.Text()).Content {
		if code, ok := block.(*comment.Code); ok {
			fragments = append(fragments, code.Text)
		}
	}
	if len(fragments) < 6 {
		t.Errorf("only %d fragments were found in doc.go", len(fragments))
	}
	return fragments
}

// statements turns a documented fragment into statements that compile. A fragment may be a bare
// value or a list of ConsumerConfig fields, may omit code with "…", and may leave variables unused.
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
