package entity

import (
	"strings"
	"testing"
)

func TestTheIdentityOfABuildFollowsItsContent(t *testing.T) {
	identity := func(file string) string {
		got, err := identify(strings.NewReader(file))
		if err != nil {
			t.Fatal(err)
		}
		return got
	}
	const content = "0123456789-_abcdefgh"
	buildID := strings.Repeat(strings.Repeat("x", 20)+"/", 3) + content
	for _, file := range []string{"\x7fELF Go\x00\x00" + buildID, "MZ \xff Go build ID: \"" + buildID + "\"\n \xff"} {
		if got := identity(file); got != content {
			t.Errorf("the identity of %q is %q", file, got)
		}
	}
	constantID := "Go\x00\x00redacted" + strings.Repeat(" ", 100_000) // as Bazel writes it
	first := identity(constantID + "a")
	if first != identity(constantID+"a") || first == identity(constantID+"b") {
		t.Error("without a build ID, the identity does not follow the content")
	}
	if got := buildIdentity(); len(got) != len(content) {
		t.Errorf("the identity of this program is %q, which is not taken from its build ID", got)
	}
}
