// Package tools is the switch for tests that run a program other than Go and redis-server:
// Chromium, nginx, npm, Python, promtool, curl, openssl, ps or mkfs.ext4. scripts/test.sh --tools installs them
// and turns it on, by setting EVTLOG_TOOLS=1. With the switch on, a missing program is a failure.
package tools

import (
	"os"
	"testing"
)

// Test skips t unless the switch is on.
func Test(t testing.TB) {
	t.Helper()
	if os.Getenv("EVTLOG_TOOLS") == "" {
		t.Skip("needs other programs: run scripts/test.sh --tools, or set EVTLOG_TOOLS=1")
	}
}
