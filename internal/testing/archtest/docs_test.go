package archtest

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// link is the target of a link or of a picture in a document.
var link = regexp.MustCompile(`(?:\]\(|src="|srcset=")([^)"#]+)`)

// TestLinks checks that the links of the documents lead to files, and that a document
// shows each picture.
func TestLinks(t *testing.T) {
	top, linked := root(t), map[string]bool{}
	for _, f := range tree(t) {
		if path.Ext(f.path) != ".md" {
			continue
		}
		for _, m := range link.FindAllStringSubmatch(string(f.text), -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			to := path.Join(path.Dir(f.path), m[1])
			linked[to] = true
			if _, err := os.Stat(filepath.Join(top, to)); err != nil {
				t.Errorf("%s: the link to %s leads nowhere", f.path, m[1])
			}
		}
	}
	pictures, err := filepath.Glob(filepath.Join(top, "docs", "img", "*"))
	if err != nil || len(pictures) == 0 {
		t.Fatalf("no pictures, %v", err)
	}
	for _, p := range pictures {
		if name := "docs/img/" + filepath.Base(p); !linked[name] {
			t.Errorf("no document shows %s", name)
		}
	}
}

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
