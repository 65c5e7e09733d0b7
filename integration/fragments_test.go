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

// fragmentPrelude declares the imports, types and variables that the documented fragments assume.
const fragmentPrelude = `package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

type Paid struct { Customer string; Total float64 }
type Placed struct{}
type Seated struct{ Seat int }

var (
	stream *runtime.Stream
	last evtlog.ID
	events evtlog.Types[Seated]
	requestID string
	addresses []string
	placed, paid []evtlog.Field
	bill, remind evtlog.Handler
	sendMail func(context.Context, evtlog.ID, string) error
	redis runtime.Redis
)

func main() {}
`

// TestDocumentedCode compiles the Go fragments of the README and the root doc.go. Package recipes
// runs the code of the manual.
func TestDocumentedCode(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	program := fragmentPrelude
	for _, fragment := range slices.Concat([]string{loadReadme(t).consumer}, fragmentsOfTour(t)) {
		program += "\nfunc _(ctx context.Context, rt *runtime.Runtime, orders *runtime.Stream) {{\n" + useVariables(fragment) + "\n}}\n"
	}
	path := filepath.Join(t.TempDir(), "main.go")
	if err := os.WriteFile(path, []byte(program), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("go", "build", "-o", os.DevNull, path).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s\n%s", err, out, program)
	}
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

// useVariables appends a use of each variable that a fragment declares, so that the fragment compiles.
func useVariables(fragment string) string {
	for _, declared := range regexp.MustCompile(`(?m)^(\w+(?:, \w+)*) :=`).FindAllStringSubmatch(fragment, -1) {
		names := slices.DeleteFunc(strings.Split(declared[1], ", "), func(name string) bool { return name == "_" })
		fragment += "\n_ = []any{" + strings.Join(names, ", ") + "}"
	}
	return fragment
}
