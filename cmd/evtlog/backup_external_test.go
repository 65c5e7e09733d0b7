package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestBackupWarnsOfStreamInSeparateArchive(t *testing.T) {
	dir := t.TempDir()
	rt := startProgram(t, dir, "")
	openOrders(t, rt)
	audit, err := rt.Open(wait.Context(t), runtime.StreamConfig{Name: "shop/audit", Archive: evtlogtest.NewArchive()})
	noError(t, err)
	wantExit(t, exitOK, "", `"login"`, "append", "shop/audit", "--data", dir)
	wantExit(t, exitOK, "", `"order"`, "append", "shop/orders", "--data", dir)

	wantWarning := func(state string) {
		t.Helper()
		copied := filepath.Join(t.TempDir(), "backup")
		code, _, stderr := cli(t, "", "backup", "--data", dir, "--to", copied)
		warnsOnce := strings.Contains(stderr, "shop/audit was opened with a separate archive") && strings.Count(stderr, "shop/audit") == 1
		if code != exitFailed || !warnsOnce {
			t.Errorf("%s: exit %d: %s", state, code, stderr)
		}
		wantExit(t, exitOK, `"order"`, "", "replay", "shop/orders", "--data", copied)
	}
	wantWarning("open stream")
	noError(t, audit.Close(wait.Context(t)))
	wantWarning("closed stream")
	noError(t, rt.Stop(wait.Context(t)))
	wantWarning("stopped program")

	server := serveData(t, dir, nil)
	code, _, stderr := cli(t, "", "backup", "--server", server.url, "--to", filepath.Join(t.TempDir(), "backup"))
	if code != exitFailed || !strings.Contains(stderr, "separate archives") || strings.Contains(stderr, "shop/audit") {
		t.Errorf("a client that may not see the stream: exit %d: %s", code, stderr)
	}
}

func TestBackupAndRestoreWarnOfStreamThatMovedToSeparateArchive(t *testing.T) {
	t.Parallel()
	dir, copied := t.TempDir(), filepath.Join(t.TempDir(), "backup")
	appendAndUpload(t, dir, 0, 2)
	rt := startProgram(t, dir, "")
	_, err := rt.Open(wait.Context(t), runtime.StreamConfig{Name: "shop/orders", Archive: evtlogtest.NewArchive()})
	noError(t, err)
	noError(t, rt.Stop(wait.Context(t)))

	wantExit(t, exitFailed, "separate archive", "", "backup", "--data", dir, "--to", copied)
	wantExit(t, exitOK, "separate archive", "", "restore", "--from", dir, "--data", t.TempDir(), "--yes")
}
