// Package long is the switch for tests that take long, or need a program that Debian does not have.
// scripts/test.sh --long turns it on, by setting EVTLOG_LONG=1.
package long

import (
	"os"
	"strings"
	"testing"
)

// Test skips t unless the switch is on. The name of the test must begin with TestLong,
// because scripts/test.sh --long selects the tests by that name.
func Test(t testing.TB) {
	t.Helper()
	if !strings.HasPrefix(t.Name(), "TestLong") {
		t.Fatal("scripts/test.sh --long would not run this test: begin its name with TestLong")
	}
	if os.Getenv("EVTLOG_LONG") == "" {
		t.Skip("a long test: run scripts/test.sh --long, or set EVTLOG_LONG=1")
	}
}

// SkipIfShort skips t under go test -short, which scripts/test.sh uses when it is run without packages
// or modes. Call it in a test that needs several seconds of CPU time, but that CI should still run
// with the race detector and on other Redis servers, which is not the case for a long test.
func SkipIfShort(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("needs several seconds of CPU time: run scripts/test.sh -short=false, or name the package")
	}
}
