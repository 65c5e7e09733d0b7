package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"regexp"
	"strings"
	"testing"
)

// TestErrorChecksStandAlone rejects conditions such as "err != nil || done" outside of tests. In the
// body of such a condition, "return err" looks like a failure but can also mean success.
func TestErrorChecksStandAlone(t *testing.T) {
	t.Parallel()
	set := token.NewFileSet()
	for _, f := range tree(t) {
		isTestCode := f.isTest() || strings.HasPrefix(f.path, "internal/testing/")
		if !f.isGo() || isTestCode || generated.Match(f.text) {
			continue
		}
		parsed, err := parser.ParseFile(set, f.path, f.text, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, pos := range combinedErrorChecks(parsed) {
			t.Errorf("%s: an error check is combined with another condition; give it its own if", set.Position(pos))
		}
	}
}

func TestCombinedErrorChecksAreFound(t *testing.T) {
	t.Parallel()
	for statement, want := range map[string]int{
		"if err != nil {}":                    0,
		"if file != nil || done {}":           0,
		"if err != nil && !retryable(err) {}": 0,
		"if err != nil || done {}":            1,
		"if done || (readErr != nil) {}":      1,
		"if done || r.err != nil || empty {}": 1,
		"switch { case err != nil, done: }":   1,
	} {
		parsed, err := parser.ParseExpr("func() { " + statement + " }")
		if err != nil {
			t.Fatal(err)
		}
		if got := len(combinedErrorChecks(parsed)); got != want {
			t.Errorf("%s: found %d combined checks, want %d", statement, got, want)
		}
	}
}

// errorCheck matches the comparison of an error variable or field with nil.
var errorCheck = regexp.MustCompile(`^(\w+\.)*(err|\w*Err) != nil$`)

// combinedErrorChecks returns the positions of the error checks that are one of several alternatives.
func combinedErrorChecks(root ast.Node) (found []token.Pos) {
	for node := range ast.Preorder(root) {
		for _, condition := range alternatives(node) {
			if errorCheck.MatchString(types.ExprString(ast.Unparen(condition))) {
				found = append(found, condition.Pos())
			}
		}
	}
	return found
}

// alternatives returns the operands of a logical or, or the expressions of a case that has several.
func alternatives(node ast.Node) []ast.Expr {
	switch node := node.(type) {
	case *ast.BinaryExpr:
		if node.Op == token.LOR {
			return []ast.Expr{node.X, node.Y}
		}
	case *ast.CaseClause:
		if len(node.List) > 1 {
			return node.List
		}
	}
	return nil
}
