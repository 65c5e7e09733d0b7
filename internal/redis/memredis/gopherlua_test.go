package memredis_test

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/yuin/gopher-lua/ast"
	"github.com/yuin/gopher-lua/parse"
)

// gopher-lua assigns the local variables of a, b = b, a one after the other, so both get b.
func TestNoScriptReadsAVariableThatTheSameStatementHasAssigned(t *testing.T) {
	t.Parallel()
	paths, _ := filepath.Glob("../redislog/scripts/*.lua")
	libraries, _ := filepath.Glob("../redislog/scripts/lib/*.lua")
	paths = append(paths, libraries...)
	for _, path := range paths {
		source, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, line := range readsAfterAssignments(t, string(source)) {
			t.Errorf("%s:%d: the in-process Redis would read the new value; use two statements", path, line)
		}
	}
	if len(paths) == 0 || len(readsAfterAssignments(t, "local function f(a, b) a, b = b, a + 1 end")) != 1 {
		t.Error("the check finds no scripts, or passes a swap")
	}
}

// readsAfterAssignments returns the lines in which a value reads a variable that is assigned to its left.
func readsAfterAssignments(t *testing.T, source string) (lines []int) {
	t.Helper()
	chunk, err := parse.Parse(strings.NewReader(source), "script")
	if err != nil {
		t.Fatal(err)
	}
	for _, statement := range nodes[*ast.AssignStmt](reflect.ValueOf(chunk)) {
		assigned := map[string]bool{}
		for i, value := range statement.Rhs[:min(len(statement.Rhs), len(statement.Lhs))] {
			for _, read := range nodes[*ast.IdentExpr](reflect.ValueOf(value)) {
				if assigned[read.Value] {
					lines = append(lines, statement.Line())
				}
			}
			if variable, ok := statement.Lhs[i].(*ast.IdentExpr); ok {
				assigned[variable.Value] = true
			}
		}
	}
	return lines
}

// nodes returns the nodes of one type in a syntax tree.
func nodes[N any](tree reflect.Value) (found []N) {
	switch tree.Kind() {
	case reflect.Interface:
		return nodes[N](tree.Elem())
	case reflect.Pointer:
		if node, ok := tree.Interface().(N); ok {
			found = append(found, node)
		}
		return append(found, nodes[N](tree.Elem())...)
	case reflect.Slice:
		for i := range tree.Len() {
			found = append(found, nodes[N](tree.Index(i))...)
		}
	case reflect.Struct:
		for i := range tree.NumField() {
			found = append(found, nodes[N](tree.Field(i))...)
		}
	}
	return found
}
