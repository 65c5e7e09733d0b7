package archtest

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/types"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/long"
)

var update = flag.Bool("update", false, "rewrite api.txt")

const apiHeader = `# The public API, one declaration a line. A line that goes or changes can break a user's program.
# To rewrite this file: go test ./internal/testing/archtest -run TestAPI -update
`

// TestAPI compares the public packages with api.txt, so that each change of the API shows in a diff.
func TestAPI(t *testing.T) {
	t.Parallel()
	c := newChecker(t)
	var got []string
	for path, p := range c.packages {
		if p.Name == "main" || len(p.GoFiles) == 0 || strings.Contains(path, "/actors/") || slices.Contains(strings.Split(path, "/"), "internal") {
			continue
		}
		checked, err := c.Import(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, line := range declarations(checked) {
			got = append(got, strings.TrimPrefix(path, "github.com/evtlog/")+": "+line)
		}
	}
	slices.Sort(got)

	name := filepath.Join(root(t), "api.txt")
	if *update {
		if err := os.WriteFile(name, []byte(apiHeader+strings.Join(got, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	listed := strings.Split(strings.TrimSpace(strings.TrimPrefix(string(text), apiHeader)), "\n")
	for _, line := range without(listed, got) {
		t.Errorf("gone from the API: %s", line)
	}
	for _, line := range without(got, listed) {
		t.Errorf("new in the API: %s", line)
	}
	if t.Failed() {
		t.Log("If that is intended, run this test with -update, and say in CHANGELOG.md what users must change.")
	}
}

func TestDeclarations(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	c := newChecker(t)
	file, err := parser.ParseFile(c.set, "p.go", `package p
		import "io"
		const Limit, limit = 7, 8
		var ErrX error
		type ID = int
		type Kind uint8
		type inner struct{ Promoted bool }
		func (*inner) Close() error { return nil }
		type Config struct { Name string `+"`json:\"name\"`"+`; hidden int; *inner }
		func (Config) Check() {}
		func (Config) check() {}
		type Log interface { io.Closer; scope() }
		type List[T any] struct{}
		func New(w io.Writer) *Config { return nil }`, 0)
	if err != nil {
		t.Fatal(err)
	}
	config := types.Config{Importer: c}
	p, err := config.Check("p", c.set, []*ast.File{file}, nil)
	if err != nil {
		t.Fatal(err)
	}
	want := []string{
		"const Limit untyped int = 7",
		"func New(w io.Writer) *Config",
		"type Config struct",
		`type Config, field Name string json:"name"`,
		"type Config, field Promoted bool",
		"type Config, method Check()",
		"type Config, method Close() error",
		"type ID = int",
		"type Kind uint8",
		"type List[T any] struct",
		"type Log interface",
		"type Log, method Close() error",
		"type Log, unexported methods",
		"var ErrX error",
	}
	if got := slices.Sorted(slices.Values(declarations(p))); !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// without returns the lines of a that b lacks.
func without(a, b []string) []string {
	return slices.DeleteFunc(slices.Clone(a), func(line string) bool { return slices.Contains(b, line) })
}

// declarations returns a line for each exported name of a package, and for each field and method.
func declarations(p *types.Package) (lines []string) {
	qualifier := func(other *types.Package) string {
		if other == p {
			return ""
		}
		return other.Name()
	}
	for _, name := range p.Scope().Names() {
		if !ast.IsExported(name) {
			continue
		}
		switch object := p.Scope().Lookup(name).(type) {
		case *types.Const:
			lines = append(lines, types.ObjectString(object, qualifier)+" = "+object.Val().ExactString())
		case *types.TypeName:
			lines = append(lines, typeLines(object, qualifier)...)
		default:
			lines = append(lines, types.ObjectString(object, qualifier))
		}
	}
	return lines
}

func typeLines(object *types.TypeName, qualifier types.Qualifier) []string {
	head := types.ObjectString(object, qualifier)
	if object.IsAlias() {
		return []string{head}
	}
	members := methods(object.Type(), qualifier)
	switch underlying := object.Type().Underlying().(type) {
	case *types.Struct:
		head = "type " + types.TypeString(object.Type(), qualifier) + " struct"
		members = append(members, fields(underlying, qualifier)...)
	case *types.Interface:
		head = "type " + types.TypeString(object.Type(), qualifier) + " interface"
	}
	lines := []string{head}
	for _, member := range members {
		lines = append(lines, "type "+object.Name()+", "+member)
	}
	return lines
}

// fields describes the exported fields, also those that come from an unexported embedded struct.
func fields(s *types.Struct, qualifier types.Qualifier) (lines []string) {
	for i := range s.NumFields() {
		field := s.Field(i)
		inner, isStruct := indirect(field.Type()).Underlying().(*types.Struct)
		switch {
		case field.Exported():
			line := fmt.Sprintf("field %s %s %s", field.Name(), types.TypeString(field.Type(), qualifier), s.Tag(i))
			lines = append(lines, strings.TrimSpace(line))
		case field.Embedded() && isStruct:
			lines = append(lines, fields(inner, qualifier)...)
		}
	}
	return lines
}

func indirect(t types.Type) types.Type {
	if pointer, ok := t.(*types.Pointer); ok {
		return pointer.Elem()
	}
	return t
}

// methods describes the exported methods of a type and of its pointer.
func methods(t types.Type, qualifier types.Qualifier) (lines []string) {
	isInterface := types.IsInterface(t)
	if !isInterface {
		t = types.NewPointer(t)
	}
	sealed := false
	for method := range types.NewMethodSet(t).Methods() {
		if !method.Obj().Exported() {
			sealed = isInterface
			continue
		}
		signature := strings.TrimPrefix(types.TypeString(method.Type(), qualifier), "func")
		lines = append(lines, "method "+method.Obj().Name()+signature)
	}
	if sealed {
		lines = append(lines, "unexported methods")
	}
	return lines
}
