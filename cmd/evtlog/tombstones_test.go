package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestRestoreRespectsTheTombstonesInTheBucket(t *testing.T) {
	t.Parallel()
	for name, lost := range map[string][]string{
		"archive":             {"archive.db"},
		"archive and objects": {"archive.db", "history/shop/orders"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir, backup := t.TempDir(), filepath.Join(t.TempDir(), "backup")
			o := operator{t, []string{"--data", dir}}
			appendAndUpload(t, dir, 0, 3)
			o.run("backup --to "+backup, true, "3 records")
			o.run("erase shop/orders order-2 --yes", true, "1 record") // the newest record of the backup
			for _, path := range lost {
				if err := os.RemoveAll(filepath.Join(dir, path)); err != nil {
					t.Fatal(err)
				}
			}
			o.run("restore --yes --from "+backup, true, "shop/orders")
			wantNumbers(t, 2, "--data", dir)
		})
	}
}

func TestVerifyFindsDamagedTombstonesInTheBucket(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	o := operator{t, []string{"--data", dir}}
	appendAndUpload(t, dir, 0, 2)
	o.run("erase shop/orders order-1 --yes", true, "1 record")
	flipBitOf(t, filepath.Join(dir, "history/shop/orders~20~28tombstones~29/ffffffffffffffff.parquet"), "PAR1")

	o.run("archive verify", false, "evtlog archive repair")
	o.run("archive repair --yes", true, "repaired")
	o.run("archive verify", true, "ok")
}

func TestRestoreErasesAgainInAnObjectThatWasPutBack(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	o, object := operator{t, []string{"--data", dir}}, filepath.Join(dir, "history/shop/orders/ffffffffffffffff.parquet")
	appendAndUpload(t, dir, 0, 3)
	older, err := os.ReadFile(object)
	noError(t, err)
	o.run("erase shop/orders order-2 --yes", true, "1 record")
	noError(t, os.Remove(object))

	o.run("archive verify", false, `and then run "evtlog restore"`)
	noError(t, os.WriteFile(object, older, 0o600))
	o.run("restore --yes", true, "shop/orders")
	wantNumbers(t, 2, "--data", dir)
}
