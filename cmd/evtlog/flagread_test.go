package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// A flag whose variable is never read would be accepted and do nothing.
func TestEveryFlagIsRead(t *testing.T) {
	t.Parallel()
	source := parseSource(t)
	for variable, flag := range source.flags {
		if !source.read[variable] {
			t.Errorf("--%s sets %s, which is never read", flag, variable.Name())
		}
	}
	var check func(cmd *cobra.Command)
	check = func(cmd *cobra.Command) {
		for _, f := range collect(cmd.LocalFlags().VisitAll) {
			if !source.declared[f.Name] {
				t.Errorf("--%s of %q is declared in a way that this test does not see", f.Name, cmd.CommandPath())
			}
		}
		for _, sub := range cmd.Commands() {
			check(sub)
		}
	}
	check((&app{}).command())
}

// flagSource is what the source of this package says about flags.
type flagSource struct {
	declared map[string]bool
	// flags names the flag that sets a variable or field of this package.
	flags map[types.Object]string
	read  map[types.Object]bool
}

func parseSource(t *testing.T) flagSource {
	t.Helper()
	fset := token.NewFileSet()
	entries, err := os.ReadDir(".")
	if err != nil {
		t.Fatal(err)
	}
	var files []*ast.File
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".go") && !strings.HasSuffix(e.Name(), "_test.go") {
			file, err := parser.ParseFile(fset, e.Name(), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, file)
		}
	}
	// Imports are not loaded. What they declare stays unknown, and gives errors.
	info := &types.Info{Uses: map[*ast.Ident]types.Object{}}
	conf := types.Config{Error: func(error) {}}
	_, _ = conf.Check("main", fset, files, info)

	s := flagSource{declared: map[string]bool{}, flags: map[types.Object]string{}, read: map[types.Object]bool{}}
	set := map[*ast.Ident]bool{} // uses of a variable that do not read it
	for _, file := range files {
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.AssignStmt:
				for _, left := range n.Lhs {
					set[assigned(left)] = true
				}
			case *ast.CallExpr:
				if name := flagName(n); name != "" {
					s.declared[name] = true
					target := assigned(n.Args[0])
					set[target] = true
					if v := info.Uses[target]; v != nil { // else a field of another package
						s.flags[v] = name
					}
				}
			}
			return true
		})
	}
	for use, v := range info.Uses {
		if !set[use] {
			s.read[v] = true
		}
	}
	return s
}

// flagName returns the name in a call such as f.StringVar(&v, "name", …), or "".
func flagName(call *ast.CallExpr) string {
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok || len(call.Args) < 3 {
		return ""
	}
	for _, arg := range call.Args[:2] {
		name, ok := arg.(*ast.BasicLit)
		if ok && name.Kind == token.STRING && (strings.HasSuffix(method.Sel.Name, "Var") || method.Sel.Name == "StringP") {
			return strings.Trim(name.Value, `"`)
		}
	}
	return ""
}

// assigned returns the name of the variable or field in an expression such as &v or a.v.
func assigned(e ast.Expr) *ast.Ident {
	switch e := e.(type) {
	case *ast.UnaryExpr:
		return assigned(e.X)
	case *ast.SelectorExpr:
		return e.Sel
	case *ast.Ident:
		return e
	}
	return nil
}
