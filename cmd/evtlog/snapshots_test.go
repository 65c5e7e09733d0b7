package main

import (
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

// dirWithSnapshots returns a stopped directory with a snapshot for each of two keys of game/scores.
func dirWithSnapshots(t *testing.T) string {
	t.Helper()
	ctx, dir := wait.Context(t), t.TempDir()
	rt, err := embedded.Start(ctx, dir, runtime.Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer rt.Stop(ctx)
	stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "game/scores"})
	scores := evtlogtest.Entities(t, stream, entity.Config[int, int]{Version: "1", Apply: func(*int, int) {}})
	for _, key := range []string{"ada", "ada", "bob", "bob"} {
		if _, err := scores.Do(ctx, key, func(int) ([]int, error) { return make([]int, 500), nil }); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func wantSnapshots(t *testing.T, dir string, want int) {
	t.Helper()
	if files, _ := filepath.Glob(filepath.Join(dir, "snapshots", "*", "*")); len(files) != want {
		t.Fatalf("the snapshot files are %v, want %d", files, want)
	}
}

func TestCommandsRemoveSnapshotsAndBackupsOmitThem(t *testing.T) {
	t.Parallel()
	for name, served := range map[string]bool{"stopped directory": false, "server of other streams": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir, backup := dirWithSnapshots(t), filepath.Join(t.TempDir(), "backup")
			if served {
				serveData(t, dir, nil)
			}
			wantExit(t, exitOK, "", "", "backup", "--data", dir, "--to", backup)
			wantSnapshots(t, backup, 0)
			wantSnapshots(t, dir, 2)
			wantExit(t, exitOK, "", "", "erase", "game/scores", "ada", "--data", dir, "--yes")
			wantSnapshots(t, dir, 1)
			wantExit(t, exitOK, "", "", "stream", "delete", "game/scores", "--data", dir, "--yes")
			wantSnapshots(t, dir, 0)
		})
	}
}

func TestRestoreRemovesSnapshots(t *testing.T) {
	t.Parallel()
	dir, backup := dirWithSnapshots(t), filepath.Join(t.TempDir(), "backup")
	wantExit(t, exitOK, "", "", "backup", "--data", dir, "--to", backup)
	wantExit(t, exitOK, "", "", "restore", "--data", dir, "--from", backup, "--dry-run")
	wantSnapshots(t, dir, 2)
	wantExit(t, exitOK, "", "", "restore", "--data", dir, "--from", backup, "--yes")
	wantSnapshots(t, dir, 0)
}
