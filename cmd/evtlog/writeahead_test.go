package main

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/storage/filestore"
)

// crashWithTail returns a data directory as a crash leaves it. Three orders are in the archive file and
// the bucket, and a fourth, with the key "in-the-tail", is only in the write-ahead log.
func crashWithTail(t *testing.T) (_ operator, file string) {
	t.Helper()
	dir := t.TempDir()
	appendAndUpload(t, dir, 0, 3)
	file = datadir.Dir(dir).Archive()
	store, err := filestore.Open(file)
	noError(t, err)
	last, err := store.Watermark(t.Context(), "shop/orders")
	noError(t, err)
	order := evtlog.Record{ID: last.Next(), Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, "in-the-tail")}}
	_, err = store.Append(t.Context(), "shop/orders", last, []evtlog.Record{order})
	noError(t, err)
	copyFile(t, file+".crashed", file)
	copyFile(t, file+".crashed-wal", file+"-wal")
	noError(t, store.Close())
	noError(t, os.Rename(file+".crashed", file))
	noError(t, filestore.MoveWAL(file+".crashed", file))
	return operator{t, []string{"--data", dir}}, file
}

func wantFiles(t *testing.T, pattern string, want int) {
	t.Helper()
	if found, _ := filepath.Glob(pattern); len(found) != want {
		t.Errorf("%s matches %q", pattern, found)
	}
}

func TestBackupAndErasureIncludeTheWriteAheadLog(t *testing.T) {
	t.Parallel()
	o, file := crashWithTail(t)
	backup := filepath.Join(t.TempDir(), "backup")
	o.run("backup --to "+backup, true, "4 records")
	wantFiles(t, filepath.Join(backup, "*-wal"), 0)

	wantFiles(t, file+"-wal", 1)
	o.run("erase shop/orders in-the-tail --yes", true, "erased")
	wantNumbers(t, 3, "--data", filepath.Dir(file))
	o.run("archive compact --yes", true, "compacted")
	wantFiles(t, file+"-wal", 0)
	if content, _ := os.ReadFile(file); bytes.Contains(content, []byte("in-the-tail")) {
		t.Error("the archive file contains the erased key")
	}
}

func TestRepairOfABlockKeepsTheRecordsInTheWriteAheadLog(t *testing.T) {
	t.Parallel()
	o, file := crashWithTail(t)
	flipBitOf(t, file, "order-1")
	o.run("archive repair --yes", true, "recovered")
	o.run("replay shop/orders", true, "in-the-tail")
}

func TestRepairMovesADamagedWriteAheadLogAside(t *testing.T) {
	t.Parallel()
	o, file := crashWithTail(t)
	flipBitOf(t, file+"-wal", "EVTWAL")
	o.run("archive repair --yes", true, "archive.db-wal")
	wantFiles(t, file+".damaged-*-wal", 1)
}

func TestRepairAcceptsTheLossOfTheWriteAheadLog(t *testing.T) {
	t.Parallel()
	o, file := crashWithTail(t)
	noError(t, os.Remove(file+"-wal"))
	o.run("replay shop/orders", false, `archive.db-wal" is missing`)
	o.run("doctor", false, "evtlog archive repair")
	o.run("archive repair --dry-run", true, "only the write-ahead log contained")
	o.run("archive repair --yes", true, "only the write-ahead log contained")
	wantNumbers(t, 3, "--data", filepath.Dir(file))
}

func TestRestoreKeepsTheWriteAheadLogOfALostFile(t *testing.T) {
	t.Parallel()
	o, file := crashWithTail(t)
	noError(t, os.Remove(file))
	o.run("restore --yes", true, "shop/orders")
	wantFiles(t, file+".replaced-*-wal", 1)
}
