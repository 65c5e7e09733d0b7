package main

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

func TestDeletedOrReplacedArchiveFailsWritesAndHealth(t *testing.T) {
	t.Parallel()
	for _, fate := range []string{"deleted", "replaced"} {
		t.Run(fate, func(t *testing.T) {
			t.Parallel()
			ctx, dir := wait.Context(t), t.TempDir()
			o, file := operator{t, []string{"--data", dir}}, datadir.Dir(dir).Archive()
			rt := startProgram(t, dir, "")
			orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders", Durability: rarely})
			noError(t, err)
			wantExit(t, exitOK, "", "0", "append", "shop/orders", "--data", dir)
			noError(t, os.Rename(file, file+".aside"))
			if fate == "replaced" {
				copyFile(t, file, file+".aside")
			}

			if health := rt.Health(); health.State != notice.Failed {
				t.Errorf("the health is %s", health.State)
			}
			o.run("backup --to "+filepath.Join(t.TempDir(), "rescued"), true, "1 record,")
			id, err := orders.Append(ctx, evtlog.F("data", "1"))
			noError(t, err)
			if err := orders.ArchiveAndTrim(ctx); !errors.Is(err, archive.ErrCorrupt) {
				t.Errorf("archiving returned %v", err)
			}
			if advice := o.run("doctor", false, "the file was "+fate); slices.Contains(advice, "restart") {
				t.Errorf("doctor suggests a restart, which would lose the records: %s", advice)
			}

			o.run("doctor", false, `"evtlog backup --to NEW_DIR --data `)

			noError(t, os.Rename(file+".aside", file))
			noError(t, orders.WaitArchived(ctx, id))
		})
	}
}
