package archtest

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// isSmallTestModule matches what the fast tests may compile in addition to the modules of cmd/evtlog.
var isSmallTestModule = within(
	"go.uber.org/goleak",
	"pgregory.net/rapid",
	"github.com/johannesboyne/gofakes3", "github.com/ryszard/goskiplist", // the S3 server
	"github.com/cpuguy83/go-md2man", "github.com/russross/blackfriday", // cobra's reference pages
	"github.com/kylelemons/godebug", // the test helpers of Prometheus
)

// A newcomer waits for everything that the README's test command downloads and compiles.
func TestFastTestsNeedNoLargeModule(t *testing.T) {
	t.Parallel()
	seen := map[string]bool{}
	for _, p := range goList(t, "-deps", "./cmd/evtlog") {
		seen[p.Module.Path] = true
	}
	for _, p := range listFast(t, "-deps", "-test") {
		module := p.Module.Path
		if !seen[module] && !isSmallTestModule(module) {
			t.Errorf("scripts/test.sh needs %s; give the files that import it the build tag tooltests", module)
		}
		seen[module] = true
	}
}

// listFast runs go list on the packages that scripts/test.sh tests when it has no options.
func listFast(t *testing.T, flags ...string) []pkg {
	t.Helper()
	out, err := exec.Command(filepath.Join(root(t), "scripts", "test.sh"), "--list").Output()
	if err != nil {
		t.Fatalf("scripts/test.sh --list: %v", err)
	}
	return goList(t, append(flags, strings.Fields(string(out))...)...)
}
