package archtest

import (
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"
)

// The public surface is a budget: a user has to read all of it.
const (
	maxPublicPackages = 21
	maxExportedNames  = 569
)

// TestPublicSurface counts the packages that a user can import, and their types, functions, methods,
// constants and variables. Run it with -v for the list.
func TestPublicSurface(t *testing.T) {
	t.Parallel()
	fset, packages := token.NewFileSet(), map[string][]*ast.File{}
	err := filepath.WalkDir("../../..", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.Name() == "internal" || d.Name() == "testdata" || d.Name() == "node_modules":
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(fset, path, nil, 0)
		if err == nil && file.Name.Name != "main" {
			packages[filepath.Dir(path)] = append(packages[filepath.Dir(path)], file)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	total := 0
	for dir, files := range packages {
		p, err := doc.NewFromFiles(fset, files, dir)
		if err != nil {
			t.Fatal(err)
		}
		names := exportedNames(p)
		total += len(names)
		t.Log(p.Name, len(names), names)
	}
	t.Logf("%d packages, %d names", len(packages), total)
	if len(packages) > maxPublicPackages || total > maxExportedNames {
		t.Errorf("the limits are %d packages and %d names: export only what a user calls", maxPublicPackages, maxExportedNames)
	}
}

func exportedNames(p *doc.Package) (names []string) {
	values, funcs := append(p.Consts, p.Vars...), p.Funcs
	for _, t := range p.Types {
		names = append(names, t.Name)
		values = append(append(values, t.Consts...), t.Vars...)
		funcs = append(append(funcs, t.Funcs...), t.Methods...)
	}
	for _, v := range values {
		names = append(names, v.Names...)
	}
	for _, f := range funcs {
		names = append(names, strings.TrimLeft(f.Recv+"."+f.Name, "*."))
	}
	return names
}
