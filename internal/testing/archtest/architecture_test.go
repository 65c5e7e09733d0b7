package archtest

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestArchitectureNamesPackages checks that ARCHITECTURE.md names each package, or a folder
// that the package is in.
func TestArchitectureNamesPackages(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root(t), "ARCHITECTURE.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range list(t) {
		at, _ := local(p.ImportPath)
		named := at == "."
		for folder := at; folder != "."; folder = path.Dir(folder) {
			named = named || strings.Contains(string(text), "`"+folder+"`")
		}
		if !named {
			t.Errorf("ARCHITECTURE.md does not say what %s is for", at)
		}
	}
}

// TestArchitectureTableMatchesFolders compares the table of the implementation with the packages in its folders.
func TestArchitectureTableMatchesFolders(t *testing.T) {
	row := regexp.MustCompile("(?m)^\\| (?:`([\\w/]+)` )?\\| (`[^|]+`) \\| .+ \\|$")
	var folders, described, existing []string
	for _, m := range row.FindAllStringSubmatch(repositoryFile(t, "ARCHITECTURE.md"), -1) {
		if m[1] != "" {
			folders = append(folders, m[1])
		}
		for name := range strings.SplitSeq(m[2], ", ") {
			described = append(described, path.Join(folders[len(folders)-1], strings.Trim(name, "`")))
		}
	}
	if len(folders) == 0 {
		t.Fatal("ARCHITECTURE.md has no table of the implementation")
	}
	for _, p := range list(t) {
		at, _ := local(p.ImportPath)
		if slices.Contains(folders, path.Dir(at)) {
			existing = append(existing, at)
		}
	}
	for _, at := range without(existing, described) {
		t.Errorf("the table in ARCHITECTURE.md lacks %s", at)
	}
	for _, at := range without(described, existing) {
		t.Errorf("the table in ARCHITECTURE.md lists %s, which is no package", at)
	}
}

// TestActorsAreNamedAfterTheirFolders compares internal/actors with the supervision tree in ARCHITECTURE.md.
func TestActorsAreNamedAfterTheirFolders(t *testing.T) {
	branch := regexp.MustCompile(`[├└]─ (?:redis/)?(\w+)`)
	var drawn, folders []string
	for _, m := range branch.FindAllStringSubmatch(repositoryFile(t, "ARCHITECTURE.md"), -1) {
		drawn = append(drawn, m[1])
	}
	for _, p := range list(t) {
		if path.Dir(p.ImportPath) == importPath("internal/actors") {
			folders = append(folders, p.Name)
		}
	}
	elsewhere := []string{"task", "stream", "dead", "publisher", "archiver", "group", "entities", "idlemonitor"}
	for _, name := range without(drawn, slices.Concat(folders, elsewhere)) {
		t.Errorf("the actor %s has no folder in internal/actors", name)
	}
	for _, name := range without(folders, drawn) {
		t.Errorf("the supervision tree in ARCHITECTURE.md lacks the actor %s", name)
	}
}
