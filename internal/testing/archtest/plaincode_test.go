package archtest

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/long"
)

// TestPlainCode is the linter for two rules of CONTRIBUTING.md. The header of an if or a switch
// may declare variables, and changes none. No error goes through cmp.Or.
func TestPlainCode(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	c := newChecker(t)
	for _, p := range c.packages {
		withTests := c.parse(p.Dir, slices.Concat(p.GoFiles, p.TestGoFiles))
		externalTests := c.parse(p.Dir, p.XTestGoFiles)
		for _, fault := range slices.Concat(c.lint(withTests), c.lint(externalTests)) {
			t.Error(strings.TrimPrefix(fault, root(t)+"/"))
		}
	}
}

func TestPlainCodeFindsFaults(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	c := newChecker(t)
	for statement, want := range map[string]string{
		"if err := f(); err != nil {}":          "",
		"switch n := s.n; n {}":                 "",
		"for s.n = 0; s.n < 1; s.n++ {}":        "",
		"_ = cmp.Or(s.n, 1)":                    "",
		"if s.n = 1; s.n > 0 {}":                "header",
		"if err = f(); err != nil {}":           "header",
		"if true {} else if s.n += 1; true {}":  "header",
		"if f(); true {}":                       "header",
		"switch s.n++; {}":                      "header",
		"switch s.n = 1; any(s).(type) {}":      "header",
		"_ = cmp.Or(f(), f())":                  "cmp.Or",
		"_ = cmp.Or(err, io.EOF)":               "cmp.Or",
		"_ = cmp.Or[error](nil, io.EOF)":        "cmp.Or",
		"_ = cmp.Or([]error{err}...)":           "cmp.Or",
		"_ = cmp.Or(unknown.A(), unknown.B())":  "cmp.Or",
		"_ = cmp.Or(new(fs.PathError), nil).Op": "cmp.Or",
	} {
		source := `package p; import ("cmp"; "io"; "io/fs"); func g(f func() error, s struct{ n int }, err error) { ` + statement + " }"
		file, err := parser.ParseFile(c.set, "p.go", source, 0)
		if err != nil {
			t.Fatal(err)
		}
		got := strings.Join(c.lint([]*ast.File{file}), "\n")
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: found %q, want %q", statement, got, want)
		}
	}
}

// lint returns the faults in the files of one package.
func (c *checker) lint(files []*ast.File) (faults []string) {
	var choices []*ast.CallExpr
	for _, file := range files {
		for node := range ast.Preorder(file) {
			if changesState(header(node)) {
				faults = append(faults, fmt.Sprintf("%s: the header changes state: make that a statement of its own", c.set.Position(node.Pos())))
			}
			if call, ok := node.(*ast.CallExpr); ok && isCmpOr(call) {
				choices = append(choices, call)
			}
		}
	}
	if len(choices) == 0 {
		return faults
	}
	info := c.typesOf(files)
	for _, call := range choices {
		if mayBeError(info.TypeOf(call)) {
			faults = append(faults, fmt.Sprintf("%s: an error goes through cmp.Or, which evaluates every argument: use if", c.set.Position(call.Pos())))
		}
	}
	return faults
}

// header returns the statement in front of the condition of an if or a switch, or nil.
func header(node ast.Node) ast.Stmt {
	switch node := node.(type) {
	case *ast.IfStmt:
		return node.Init
	case *ast.SwitchStmt:
		return node.Init
	case *ast.TypeSwitchStmt:
		return node.Init
	}
	return nil
}

func changesState(header ast.Stmt) bool {
	assignment, ok := header.(*ast.AssignStmt)
	declares := ok && assignment.Tok == token.DEFINE
	return header != nil && !declares
}

func isCmpOr(call *ast.CallExpr) bool {
	function := call.Fun
	if instance, ok := function.(*ast.IndexExpr); ok {
		function = instance.X
	}
	return types.ExprString(function) == "cmp.Or"
}

// mayBeError reports whether a type is an error, or is not known.
func mayBeError(t types.Type) bool {
	errorType := types.Universe.Lookup("error").Type().Underlying().(*types.Interface)
	return t == nil || types.Implements(t, errorType)
}
