package archtest

import (
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const errorsPage = "docs/reference/errors.md"

var (
	// errorName matches a name such as evtlog.ErrGap or evtlog.GapError.
	errorName = regexp.MustCompile(`\b[a-z]+\.(Err[A-Z]\w*|[A-Z]\w*Error)\b`)
	// errorEntry matches the bold names with which an entry of the page begins.
	errorEntry = regexp.MustCompile("\\*\\*`[^`]+`\\*\\*")
)

func TestEveryPublicErrorIsDocumented(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile(filepath.Join(root(t), errorsPage))
	if err != nil {
		t.Fatal(err)
	}
	declared := publicErrors(t)
	entries := strings.Join(errorEntry.FindAllString(string(page), -1), " ")
	documented := errorName.FindAllString(entries, -1)
	for _, name := range declared {
		if !slices.Contains(documented, name) {
			t.Errorf("%s has no entry for %s; add one, with the name in bold", errorsPage, name)
		}
	}
	for _, name := range errorName.FindAllString(string(page), -1) {
		if !slices.Contains(declared, name) {
			t.Errorf("%s names %s, which is not an error of a public package", errorsPage, name)
		}
	}
}

// publicErrors returns the qualified names of the error variables and types that other modules can import.
func publicErrors(t *testing.T) (names []string) {
	t.Helper()
	errorType, _ := types.Universe.Lookup("error").Type().Underlying().(*types.Interface)
	c := newChecker(t)
	for path, p := range c.packages {
		if p.Name == "main" || len(p.GoFiles) == 0 || slices.Contains(strings.Split(path, "/"), "internal") {
			continue
		}
		checked, err := c.Import(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range checked.Scope().Names() {
			object := checked.Scope().Lookup(name)
			isError := types.Implements(object.Type(), errorType) || types.Implements(types.NewPointer(object.Type()), errorType)
			if object.Exported() && isError {
				names = append(names, p.Name+"."+name)
			}
		}
	}
	return names
}
