package metrics_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

// The metrics on the same page are checked in internal/http/server, which adds metrics of its own.
func TestAlertsAndNoticesAreDocumented(t *testing.T) {
	t.Parallel()
	declared := slices.Concat(
		findNames(t, "alerts.yaml", `- alert: (\w+)`),
		findNames(t, "../notice/*.go", `(\w+)\) notice\(\)`),
	)
	documented := findNames(t, "../docs/reference/metrics.md", "(?m)^\\| `([A-Z]\\w+)` \\|")
	for _, name := range declared {
		if !slices.Contains(documented, name) {
			t.Errorf("%s is missing from docs/reference/metrics.md", name)
		}
	}
	for _, name := range documented {
		if !slices.Contains(declared, name) {
			t.Errorf("%s is documented, but is neither an alert nor a notice", name)
		}
	}
}

// findNames returns the first submatch of each match of pattern in the files that match glob.
func findNames(t *testing.T, glob, pattern string) (names []string) {
	t.Helper()
	files, err := filepath.Glob(glob)
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(pattern).FindAllSubmatch(text, -1) {
			names = append(names, string(m[1]))
		}
	}
	if len(names) == 0 {
		t.Fatalf("nothing in %s matches %s", glob, pattern)
	}
	return names
}
