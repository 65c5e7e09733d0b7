package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// crashWithTail returns a data directory as a crash leaves it. Three orders are in the archive file and
// the bucket, and a fourth, with the key "in-the-tail", is only in the write-ahead log.
func crashWithTail(t *testing.T) (_ operator, file string) {
	t.Helper()
	dir := t.TempDir()
	appendAndUpload(t, dir, 0, 3)
	file = crashAfter(t, dir, func(store *filestore.Store) { appendFrame(t, store, "shop/orders", "in-the-tail") })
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
	o.run("replay shop/orders --limit 4", true, "in-the-tail")
}

func TestRepairAcceptsTheLossOfTheWriteAheadLog(t *testing.T) {
	t.Parallel()
	o, file := crashWithTail(t)
	noError(t, os.Remove(file+"-wal"))
	o.run("replay shop/orders", false, `archive.db-wal" is missing`)
	o.run("doctor", false, "evtlog archive repair")
	o.run("archive repair --dry-run", true, "only the write-ahead log contained")
	o.run("archive repair --yes", true, "only the write-ahead log contained")
	wantNumbersAndGap(t, 3, o.flags...)
}

func TestDamageToTheLastCommitIsReported(t *testing.T) {
	t.Parallel()
	o, file := crashWithTail(t)
	flipBitOf(t, file+"-wal", "in-the-tail")
	o.run("replay shop/orders", false, "has a damaged frame")
	o.run("archive repair --yes", true, "shop/orders")
	wantNumbersAndGap(t, 3, o.flags...)
}

func TestRepairTakesTheWriteAheadLogFromTheBucket(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	o := operator{t, []string{"--data", dir}}
	appendAndUpload(t, dir, 0, 3)
	file := crashAfter(t, dir, func(store *filestore.Store) { appendFrame(t, store, "shop/other", "k") })
	copyFile(t, file+".old", file)
	appendAndUpload(t, dir, 3, 5)
	noError(t, os.Rename(file+".old", file))
	o.run("archive repair --yes", true, "recovered")
	wantNumbersAndGap(t, 5, o.flags...)
	appendAndUpload(t, dir, 5, 6)
}

func TestRestoreKeepsTheWriteAheadLogOfALostFile(t *testing.T) {
	t.Parallel()
	o, file := crashWithTail(t)
	noError(t, os.Remove(file))
	o.run("restore --yes", true, "shop/orders")
	wantFiles(t, file+".replaced-*-wal", 1)
}

// crashAfter returns the archive file of dir to the state that a crash after write would leave.
func crashAfter(t *testing.T, dir string, write func(*filestore.Store)) (file string) {
	t.Helper()
	file = datadir.Dir(dir).Archive()
	store, err := filestore.Open(file)
	noError(t, err)
	write(store)
	copyFile(t, file+".crashed", file)
	copyFile(t, file+".crashed-wal", file+"-wal")
	noError(t, store.Close())
	noError(t, os.Rename(file+".crashed", file))
	noError(t, filestore.MoveWAL(file+".crashed", file))
	return file
}

// appendFrame appends one record, which gets its own frame in the write-ahead log.
func appendFrame(t *testing.T, store *filestore.Store, stream evtlog.StreamName, key string) {
	t.Helper()
	last, err := store.Watermark(t.Context(), stream)
	noError(t, err)
	record := evtlog.Record{ID: last.Next(), Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, key)}}
	_, err = store.Append(t.Context(), stream, last, []evtlog.Record{record})
	noError(t, err)
}

func TestRepairTakesTheWriteAheadLogFromABackup(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(*testing.T, string){
		"missing log":   func(t *testing.T, log string) { noError(t, os.Remove(log)) },
		"damaged frame": func(t *testing.T, log string) { flipBitOf(t, log, "frame-0") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const fresh evtlog.StreamName = "shop/fresh"
			dir, backup := t.TempDir(), filepath.Join(t.TempDir(), "backup")
			o := operator{t, []string{"--data", dir}}
			appendAndUpload(t, dir, 0, 3)
			o.run("erase shop/orders order-2 --yes", true, "1 record")
			file := crashAfter(t, dir, func(store *filestore.Store) {
				for i, stream := range []evtlog.StreamName{"shop/orders", "shop/orders", fresh, fresh.Positions()} {
					appendFrame(t, store, stream, fmt.Sprint("frame-", i))
				}
			})
			o.run("backup --to "+backup, true, "4 records")
			damage(t, file+"-wal")
			o.run("archive repair --yes --from "+backup, true, "recovered")
			if ids := o.run("replay shop/orders -o id", false, "are missing"); len(ids) != 4 {
				t.Errorf("the stream contains %v, want four records", ids)
			}
			store, err := filestore.OpenReadOnly(file)
			noError(t, err)
			defer store.Close()
			for _, stream := range []evtlog.StreamName{fresh, fresh.Positions()} {
				if w, err := store.Watermark(t.Context(), stream); w.IsZero() {
					t.Errorf("%s is empty: %v", stream, err)
				}
			}
		})
	}
}

func TestRepairOfTheWriteAheadLogAddsNoForeignOrErasedRecords(t *testing.T) {
	t.Parallel()
	dir, foreign, older := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "backup")
	o := operator{t, []string{"--data", dir}}
	appendAndUpload(t, dir, 0, 3)
	o.run("backup --to "+older, true, "3 records")
	o.run("erase shop/orders order-2 --yes", true, "1 record")
	write := func(store *filestore.Store) { appendFrame(t, store, "shop/other", "k") }
	noError(t, os.Remove(crashAfter(t, dir, write)+"-wal"))
	appendAndUpload(t, foreign, 0, 1)
	for _, from := range []string{foreign, crashAfter(t, t.TempDir(), write)} {
		o.run("archive repair --yes --from "+from, false, "backup of this archive")
	}
	o.run("archive repair --yes --from "+older, true, "repaired")
	wantNumbersAndGap(t, 2, o.flags...)
}

func TestRepairOfTheWriteAheadLogNamesTheRestoreFromRedis(t *testing.T) {
	t.Parallel()
	ctx, dir, url := wait.Context(t), t.TempDir(), redistest.Start(t).URL()
	o := operator{t, []string{"--data", dir, "--redis", url}}
	appendNumber := func(n string) {
		rt := startProgram(t, dir, url)
		_, err := openOrders(t, rt).Key("k").Append(ctx, evtlog.F(evtlog.DataField, n))
		noError(t, err)
		noError(t, rt.Stop(ctx))
	}
	appendNumber("0")
	file := crashAfter(t, dir, func(store *filestore.Store) { appendFrame(t, store, "shop/other", "k") })
	copyFile(t, file+".old", file)
	appendNumber("1")
	noError(t, os.Rename(file+".old", file))
	o.run("archive repair --yes", true, "evtlog restore --data ")
	o.run("restore shop/orders --yes", true, "shop/orders")
	appendNumber("2")
	wantNumbers(t, 3, o.flags...)
}
