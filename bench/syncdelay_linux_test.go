//go:build tooltests

package main

import (
	"context"
	"os/exec"
	"strings"
	"testing"
)

func TestSyncsOfChildProcessesAreDelayed(t *testing.T) {
	// The first command calls fsync, and the second calls fdatasync.
	syncs, err := delaySyncs(exec.Command("sh", "-c", "sync main.go && sync --data main.go").Run)
	if err != nil || syncs != 2 {
		t.Errorf("%d syncs were delayed, want 2: %v", syncs, err)
	}
}

func TestSlowDiskRejectsCommandsWithoutSyncs(t *testing.T) {
	unsynced := func(context.Context, *env) (sample, error) { return sample{records: 1, soloP50: 3000}, nil }
	_, err := onSlowDisk(unsynced)(t.Context(), nil)
	if err == nil || !strings.Contains(err.Error(), "the delay missed") {
		t.Errorf("the error is %v", err)
	}
}
