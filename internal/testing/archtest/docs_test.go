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
		prose := goBlock.ReplaceAllString(string(f.text), "") // a generic call looks like a link
		for _, m := range link.FindAllStringSubmatch(prose, -1) {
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

// headingLink is a link to a heading: the document, which is empty for the same one, and the anchor.
var headingLink = regexp.MustCompile(`\]\(([\w./-]*)#([^)]+)\)`)

func TestLinksToHeadings(t *testing.T) {
	documents := slices.DeleteFunc(tree(t), func(f file) bool { return path.Ext(f.path) != ".md" })
	heading, punctuation := regexp.MustCompile(`(?m)^#+ (.*)`), regexp.MustCompile(`[^\w -]`)
	anchors := map[string]bool{}
	for _, f := range documents {
		for _, m := range heading.FindAllStringSubmatch(string(f.text), -1) {
			words := punctuation.ReplaceAllString(strings.ToLower(m[1]), "")
			anchors[f.path+"#"+strings.ReplaceAll(words, " ", "-")] = true
		}
	}
	for _, f := range documents {
		for _, m := range headingLink.FindAllStringSubmatch(string(f.text), -1) {
			to := f.path
			if m[1] != "" {
				to = path.Join(path.Dir(f.path), m[1])
			}
			if !anchors[to+"#"+m[2]] {
				t.Errorf("%s: %s has no heading for #%s", f.path, to, m[2])
			}
		}
	}
}

// TestIndexListsEveryPage also covers the website, whose sidebar is built from the index pages.
func TestIndexListsEveryPage(t *testing.T) {
	for _, f := range manualPages(t) {
		if path.Base(f.path) == "README.md" || path.Dir(f.path) == "docs/reference/cli" {
			continue
		}
		folder := "docs/"
		if strings.HasPrefix(f.path, "docs/contributing/") {
			folder = "docs/contributing/"
		}
		item := regexp.MustCompile(`(?m)^- \[[^]]+\]\(` + regexp.QuoteMeta(strings.TrimPrefix(f.path, folder)) + `\)`)
		if !item.MatchString(repositoryFile(t, folder+"README.md")) {
			t.Errorf("the index of %s has no list item for %s", folder, f.path)
		}
	}
}

func manualPages(t *testing.T) []file {
	return slices.DeleteFunc(tree(t), func(f file) bool {
		return !strings.HasPrefix(f.path, "docs/") || path.Ext(f.path) != ".md"
	})
}

var (
	goBlock       = regexp.MustCompile("(?s)```go\n(.*?)\n```")
	onlyImports   = regexp.MustCompile(`^import (\([^)]*\)|"[^"]*")$`)
	exampleOutput = regexp.MustCompile(`(?s)// (?:Unordered o|O)utput:(.*?)\n}`)
)

// TestManualQuotesTestedCode checks that each Go block of the manual is an excerpt from examples or
// integration/recipes, where tests run it, and that the manual shows the output that they expect.
func TestManualQuotesTestedCode(t *testing.T) {
	var recipes, examples, manual strings.Builder
	for _, f := range tree(t) {
		switch {
		case f.isGo() && strings.HasPrefix(f.path, "integration/recipes/"):
			recipes.Write(f.text)
		case f.isGo() && strings.HasPrefix(f.path, "examples/"):
			examples.Write(f.text)
		}
	}
	tested := collapseSpace(recipes.String() + examples.String())
	for _, page := range manualPages(t) {
		manual.Write(page.text)
		for _, m := range goBlock.FindAllStringSubmatch(string(page.text), -1) {
			if !onlyImports.MatchString(m[1]) && !strings.Contains(tested, collapseSpace(m[1])) {
				t.Errorf("%s: this code is in neither integration/recipes nor examples:\n%s", page.path, m[1])
			}
		}
	}

	shown := collapseSpace(manual.String())
	outputs := exampleOutput.FindAllStringSubmatch(recipes.String(), -1)
	if len(outputs) == 0 {
		t.Fatal("integration/recipes has no example with output")
	}
	for _, m := range outputs {
		for line := range strings.Lines(strings.ReplaceAll(m[1], "\t//", "")) {
			if !strings.Contains(shown, collapseSpace(line)) {
				t.Errorf("the manual does not show this output of integration/recipes: %s", line)
			}
		}
	}
}

func collapseSpace(text string) string { return strings.Join(strings.Fields(text), " ") }
