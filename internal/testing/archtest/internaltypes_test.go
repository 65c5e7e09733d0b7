package archtest

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"slices"
	"strings"
	"testing"
)

// A user cannot import an internal package, and go doc shows no fields of an alias. So no public
// declaration names an internal type, and only the root has aliases.
func TestPublicDeclarationsNameNoInternalType(t *testing.T) {
	t.Parallel()
	for _, f := range tree(t) {
		folders := strings.Split(path.Dir(f.path), "/")
		if path.Ext(f.path) != ".go" || strings.HasSuffix(f.path, "_test.go") || slices.Contains(folders, "internal") {
			continue
		}
		for _, fault := range hiddenTypes(t, f.text) {
			if !mayHideType(f.path, fault) {
				t.Errorf("%s: %s; declare a public type", f.path, fault)
			}
		}
	}
}

// mayHideType has the exceptions.
func mayHideType(file, fault string) bool {
	if strings.HasSuffix(fault, "is an alias") {
		return path.Dir(file) == "." // ID and StreamName, of public packages
	}
	if file == "runtime/unstable.go" || strings.HasPrefix(fault, "UnstableHost ") {
		return true // documented as being only for evtlog's own packages
	}
	// Only package runtime constructs the actors, so they are not part of the public API.
	return strings.HasPrefix(file, "actors/")
}

func TestHiddenTypesAreFound(t *testing.T) {
	t.Parallel()
	got := hiddenTypes(t, []byte(`package p
		import "example.com/m/internal/x"
		import y "example.com/m/internal/z"
		type Alias = x.A
		type Config struct { Shown func() []y.B; hidden x.C; x.D }
		type Log interface { Read(x.E); scope() x.F }
		type private struct { Field x.G }
		func New() *x.H { return x.Make() }
		func (Config) Method(x.I) {}
		func (private) Method(x.J) {}`))
	want := []string{
		"Alias is an alias", "Alias names x.A", "Config names y.B", "Config names x.D", "Log names x.E", "New names x.H", "Method names x.I",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// hiddenTypes describes the exported aliases of a source file, and the internal types in its exported
// types and signatures.
func hiddenTypes(t *testing.T, source []byte) (faults []string) {
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	if file.Name.Name == "main" {
		return nil
	}
	internal := internalImports(file)
	ast.FileExports(file)
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.TypeSpec:
			if n.Assign.IsValid() {
				faults = append(faults, n.Name.Name+" is an alias")
			}
			faults = append(faults, usesOf(internal, n.Name.Name, n.Type)...)
		case *ast.FuncDecl:
			if n.Recv == nil || exportedReceiver(n.Recv) {
				faults = append(faults, usesOf(internal, n.Name.Name, n.Type)...)
			}
			return false
		}
		return true
	})
	return faults
}

// internalImports returns the names by which a file knows internal packages.
func internalImports(file *ast.File) (names []string) {
	for _, spec := range file.Imports {
		imported := strings.Trim(spec.Path.Value, `"`)
		if !strings.Contains(imported, "/internal/") {
			continue
		}
		name := path.Base(imported)
		if spec.Name != nil {
			name = spec.Name.Name
		}
		names = append(names, name)
	}
	return names
}

func exportedReceiver(receiver *ast.FieldList) bool {
	for n := range ast.Preorder(receiver.List[0].Type) {
		if name, ok := n.(*ast.Ident); ok {
			return name.IsExported()
		}
	}
	return false
}

// usesOf describes each name from one of the packages in the type of a declaration.
func usesOf(packages []string, declaration string, typ ast.Expr) (uses []string) {
	for n := range ast.Preorder(typ) {
		if s, ok := n.(*ast.SelectorExpr); ok && slices.Contains(packages, fmt.Sprint(s.X)) {
			uses = append(uses, fmt.Sprintf("%s names %s.%s", declaration, s.X, s.Sel))
		}
	}
	return uses
}
