package main

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

const smallDiskBytes = 8 << 20

// fillDisk appends to a stream until the archive has no room. The first records are also in the bucket.
func fillDisk(t *testing.T, rt *runtime.Runtime) *runtime.Stream {
	t.Helper()
	ctx := wait.Context(t)
	big, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/big", Durability: rarely})
	noError(t, err)
	noise := make([]byte, 100<<10)
	for i := 0; err == nil; i++ {
		rand.Read(noise)
		_, err = big.Append(ctx, evtlog.F("noise", string(noise)))
		noError(t, err)
		if i == 5 {
			noError(t, big.Admin().Archive().(*history.Archive).Upload(ctx, big.Name()))
		}
		err = big.ArchiveAndTrim(ctx)
	}
	if !errors.Is(err, evtlog.ErrNoSpace) {
		t.Fatal(err)
	}
	if !strings.Contains(err.Error(), `"evtlog stream delete STREAM --yes --data `) {
		t.Errorf("the error suggests no complete command: %v", err)
	}
	return big
}

// mountSmallDisk mounts a tmpfs, if the process is permitted to.
func mountSmallDisk(t *testing.T, dir string) bool {
	t.Helper()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=8m,mode=700"); err != nil {
		t.Logf("no right to mount a small disk (%v)", err)
		return false
	}
	t.Cleanup(func() { noError(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	return true
}

func TestDeletingAStreamFreesAFullDisk(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ stopped, lastByteTaken bool }{
		"running":                     {},
		"stopped":                     {stopped: true},
		"running without a free byte": {lastByteTaken: true},
		"stopped without a free byte": {stopped: true, lastByteTaken: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, dir := wait.Context(t), t.TempDir()
			mounted := mountSmallDisk(t, dir)
			if !mounted {
				return
			}
			rt := startProgram(t, dir, "")
			wantExit(t, exitOK, "", "0", "append", "shop/orders", "--data", dir)
			big := fillDisk(t, rt)
			if c.lastByteTaken {
				_ = os.WriteFile(filepath.Join(dir, "log"), make([]byte, smallDiskBytes), 0o600)
			}
			if c.stopped {
				_ = rt.Stop(context.Background()) // cannot archive the last record
				wantExit(t, exitOK, "deleted", "", "stream", "delete", "shop/big", "--yes", "--data", dir)
			} else {
				noError(t, big.Delete(ctx))
			}
			wantExit(t, exitOK, "", "1", "append", "shop/orders", "--data", dir)
			wantNumbers(t, 2, "--data", dir)
			var large strings.Builder
			for range 20_000 {
				large.WriteString(rand.Text())
			}
			wantExit(t, exitOK, "", strconv.Quote(large.String()), "append", "shop/new", "--data", dir)
		})
	}
}

func TestExpiredObjectsAreRemovedFromAFullDisk(t *testing.T) {
	t.Parallel()
	ctx, dir := wait.Context(t), t.TempDir()
	mounted := mountSmallDisk(t, dir)
	if !mounted {
		return
	}
	big := fillDisk(t, startProgram(t, dir, ""))
	store := big.Admin().Archive().(*history.Archive)
	uploaded, err := store.Uploaded(ctx, big.Name())
	noError(t, err)
	noError(t, store.Drop(ctx, big.Name(), archive.Floor{Deleted: uploaded}))
	_ = store.Upload(ctx, big.Name()) // the newer records do not fit
	usage, err := store.Usage(ctx, big.Name())
	noError(t, err)
	if !usage.Oldest.IsZero() && !uploaded.Less(usage.Oldest) {
		t.Errorf("the bucket still contains the expired record %s", usage.Oldest)
	}
}
