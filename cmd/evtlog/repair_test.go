package main

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// flipBitOf damages each occurrence of a text in a file.
func flipBitOf(t *testing.T, path, text string) {
	t.Helper()
	content, err := os.ReadFile(path)
	noError(t, err)
	if !bytes.Contains(content, []byte(text)) {
		t.Fatalf("%s does not contain %q", path, text)
	}
	flipped := []byte(text)
	flipped[0] ^= 1
	noError(t, os.WriteFile(path, bytes.ReplaceAll(content, []byte(text), flipped), 0o600))
}

type deposit struct{ Amount int }

// startAccounts starts a program whose entities add up deposits.
func startAccounts(t *testing.T, dir string) (_ *runtime.Runtime, pay func(key string, amount int) (before int, _ error)) {
	t.Helper()
	ctx, rt := wait.Context(t), startProgram(t, dir, "")
	accounts, err := entity.Start(ctx, openOrders(t, rt), entity.Config[deposit, deposit]{Apply: func(sum *deposit, e deposit) { sum.Amount += e.Amount }})
	noError(t, err)
	return rt, func(key string, amount int) (before int, err error) {
		_, err = accounts.Do(ctx, key, func(sum deposit) ([]deposit, error) {
			before = sum.Amount
			return []deposit{{amount}}, nil
		})
		return before, err
	}
}

func TestRepairLosesOnlyTheDamagedBlocksAndTheirEntitiesSaySo(t *testing.T) {
	t.Parallel()
	const doomed = 777_777_777
	dir, offline, online := t.TempDir(), filepath.Join(t.TempDir(), "offline"), filepath.Join(t.TempDir(), "online")
	o := operator{t, []string{"--data", dir}}
	rt, pay := startAccounts(t, dir)
	for _, p := range []struct {
		key    string
		amount int
	}{{"intact", 1}, {"lost-last", 1}, {"lost-first", doomed}, {"lost-last", doomed}, {"intact", 2}, {"lost-first", 1}, {"lost-all", doomed}} {
		_, err := pay(p.key, p.amount)
		noError(t, err)
	}
	noError(t, rt.Stop(wait.Context(t)))
	noError(t, os.RemoveAll(filepath.Join(datadir.Dir(dir).History(), "shop"))) // the first upload may contain a copy
	file := datadir.Dir(dir).Archive()
	flipBitOf(t, file, "777777777")

	o.run("doctor", false, "evtlog archive repair")
	o.run("archive repair --dry-run", true, "lost     shop/orders")
	o.run("archive verify", false, "evtlog archive repair --data ")
	wantExit(t, exitOK, "repaired", "", "archive", "repair", "--archive", file, "--yes")
	o.run("archive verify", true, "ok")
	o.run("replay shop/orders", false, "are missing")
	o.run("backup --to "+offline, true, "4 records")

	for _, repaired := range []string{dir, offline, online} {
		_, pay := startAccounts(t, repaired)
		if repaired == dir {
			o.run("backup --to "+online, true, "4 records")
		}
		for key, want := range map[string]int{"intact": 3, "new": 0} {
			if got, err := pay(key, 1); got != want || err != nil {
				t.Errorf("%s: key %s has the balance %d, %v", repaired, key, got, err)
			}
		}
		for _, key := range []string{"lost-first", "lost-last", "lost-all", "lost-last", "lost-all"} {
			if got, err := pay(key, 1); !errors.Is(err, evtlog.ErrGap) {
				t.Errorf("%s: key %s has the balance %d, %v", repaired, key, got, err)
			}
		}
	}
}

func TestRepairTakesADamagedBlockFromTheBucketOrABackup(t *testing.T) {
	t.Parallel()
	dir, backup := t.TempDir(), filepath.Join(t.TempDir(), "backup")
	o := operator{t, []string{"--data", dir}}
	appendAndUpload(t, dir, 0, 3)
	o.run("backup --to "+backup, true, "3 records")
	flipBitOf(t, datadir.Dir(dir).Archive(), "order-1")
	o.run("archive repair --yes", true, "recovered")

	noError(t, os.RemoveAll(filepath.Join(datadir.Dir(dir).History(), "shop")))
	flipBitOf(t, datadir.Dir(dir).Archive(), "order-0")
	o.run("archive repair --yes --from "+backup, true, "recovered")
	wantNumbers(t, 3, "--data", dir)
}

func TestRepairReportsLostGroupPositions(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	appendAndUpload(t, dir, 0, 2)
	flipBitOf(t, datadir.Dir(dir).Archive(), "commit")
	operator{t, []string{"--data", dir}}.run("archive repair --yes", true, "group positions")
	appendAndUpload(t, dir, 2, 3)
	wantNumbers(t, 3, "--data", dir)
}

// dropOrders leaves the uploaded orders only in the bucket.
func dropOrders(t *testing.T, dir string) {
	t.Helper()
	file, err := archivefile.Open(datadir.Dir(dir).Archive())
	noError(t, err)
	defer file.Close()
	w, err := file.Watermark(t.Context(), "shop/orders")
	noError(t, err)
	noError(t, file.Drop(t.Context(), "shop/orders", archive.Floor{Dropped: w}))
}

// damageFirstObject flips a bit in the first Parquet file. A negative offset counts from the end.
func damageFirstObject(t *testing.T, dir string, offset int) {
	t.Helper()
	path := filepath.Join(datadir.Dir(dir).History(), "shop", "orders", "ffffffffffffffff.parquet")
	content, err := os.ReadFile(path)
	noError(t, err)
	content[(len(content)+offset)%len(content)] ^= 1
	noError(t, os.WriteFile(path, content, 0o600))
}

func TestDamagedParquetFileIsFoundAndRepaired(t *testing.T) {
	t.Parallel()
	for part, offset := range map[string]int{"row group": 20, "footer": -20} {
		t.Run(part, func(t *testing.T) {
			t.Parallel()
			dir, backup := t.TempDir(), filepath.Join(t.TempDir(), "backup")
			o := operator{t, []string{"--data", dir}}
			appendAndUpload(t, dir, 0, 2)
			damageFirstObject(t, dir, offset)
			o.run("archive verify", false, "evtlog archive repair --data ")
			o.run("doctor", false, "is damaged")
			o.run("archive repair --yes", true, "repaired")

			appendAndUpload(t, dir, 2, 3)
			dropOrders(t, dir)
			o.run("backup --to "+backup, true, "3 records")
			damageFirstObject(t, dir, offset)
			o.run("archive repair --yes --from "+backup, true, "recovered")
			appendAndUpload(t, dir, 3, 5)
			wantNumbers(t, 5, "--data", dir)

			damageFirstObject(t, dir, offset)
			o.run("replay shop/orders", false, "evtlog archive repair --yes --data ")
			o.run("archive repair --yes", true, "lost")
			o.run("replay shop/orders", false, "are missing")
			appendAndUpload(t, dir, 5, 6)
			o.run("backup --to "+backup+"2", true, "3 records")
		})
	}
}

func TestVerifyFindsAMissingParquetFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	appendAndUpload(t, dir, 0, 2)
	dropOrders(t, dir)
	noError(t, os.RemoveAll(filepath.Join(datadir.Dir(dir).History(), "shop")))
	operator{t, []string{"--data", dir}}.run("archive verify", false, "not in the bucket")
}

func TestRepairKeepsTheEntitiesOfIntactRowGroups(t *testing.T) {
	t.Parallel()
	type note struct{ Text string }
	ctx, dir := wait.Context(t), t.TempDir()
	write := func(text string, keys ...string) (counts []int) {
		rt := startProgram(t, dir, "")
		notes, err := entity.Start(ctx, openOrders(t, rt), entity.Config[int, note]{Apply: func(n *int, _ note) { *n++ }})
		noError(t, err)
		for _, key := range keys {
			count := -1
			_, err := notes.Do(ctx, key, func(n int) ([]note, error) {
				count = n
				return []note{{text}}, nil
			})
			if !errors.Is(err, evtlog.ErrGap) {
				noError(t, err)
			}
			counts = append(counts, count)
		}
		noError(t, rt.Stop(ctx))
		return counts
	}
	// The first row group contains both records of a, and only the first record of b.
	write(strings.Repeat("x", 400<<10), "a", "b", "c", "b", "c", "a")
	noError(t, os.RemoveAll(filepath.Join(datadir.Dir(dir).History(), "shop"))) // so that one upload writes everything
	appendAndUpload(t, dir, 0, 0)
	dropOrders(t, dir)
	damageFirstObject(t, dir, 20)
	operator{t, []string{"--data", dir}}.run("archive repair --yes", true, "lost")
	for n := range 2 {
		if got := write("", "a", "b", "c"); !slices.Equal(got, []int{-1, -1, 2 + n}) {
			t.Errorf("the keys have %v events, where -1 stands for ErrGap", got)
		}
	}
}

func TestRepairRebuildsTheKeyIndexOfTheBucket(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	o := operator{t, []string{"--data", dir}}
	appendAndUpload(t, dir, 0, 2)
	dropOrders(t, dir)
	db, err := bbolt.Open(datadir.Dir(dir).Archive(), 0o600, nil)
	noError(t, err)
	err = db.Update(func(tx *bbolt.Tx) error { return tx.DeleteBucket([]byte("places")) })
	noError(t, errors.Join(err, db.Close()))
	o.run("replay shop/orders --key order-1", false, "evtlog archive repair")
	o.run("archive repair --yes", true, "repaired")
	o.run("replay shop/orders --key order-1", true, `"data":1`)
}

func TestRepairDoesNotReviveErasedRecords(t *testing.T) {
	t.Parallel()
	dir, backup := t.TempDir(), filepath.Join(t.TempDir(), "backup")
	o := operator{t, []string{"--data", dir}}
	appendAndUpload(t, dir, 0, 3)
	o.run("backup --to "+backup, true, "3 records")
	o.run("erase shop/orders order-1 --yes", true, "1 record")
	for _, offset := range []int{20, -20} { // a page, and the footer
		damageFirstObject(t, dir, offset)
		o.run("archive repair --yes --from "+backup, true, "recovered")
		if ids := o.run("replay shop/orders -o id", true, ""); len(ids) != 2 {
			t.Errorf("the stream contains %v, want two records", ids)
		}
	}
}

func TestRepairUsesABackupWhoseNewestRecordWasErased(t *testing.T) {
	t.Parallel()
	dir, backup := t.TempDir(), filepath.Join(t.TempDir(), "backup")
	o := operator{t, []string{"--data", dir}}
	appendAndUpload(t, dir, 0, 3)
	o.run("erase shop/orders order-2 --yes", true, "1 record")
	o.run("backup --to "+backup, true, "2 records")
	damageFirstObject(t, dir, -20)
	o.run("archive repair --yes --from "+backup, true, "recovered")
	wantNumbers(t, 2, "--data", dir)
}

func TestRepairTakesADamagedBlockFromRedisOnlyIfItIsComplete(t *testing.T) {
	t.Parallel()
	for event, want := range map[string]string{"nothing": "recovered", "restart": "recovered", "XDEL": "lost", "XTRIM": "lost", "FLUSHALL": "lost"} {
		t.Run(event, func(t *testing.T) {
			t.Parallel()
			ctx, dir, redis := wait.Context(t), t.TempDir(), redistest.Start(t, "--appendonly", "yes")
			o, key := operator{t, []string{"--data", dir, "--redis", redis.URL()}}, evtlog.StreamName("shop/orders").Key()
			redis.Do("XADD", key, "*", "data", "0")
			middle := redis.Do("XADD", key, "*", "data", "1", "note", "DoOmEd")
			redis.Do("XADD", key, "*", "data", "2")
			rt := startProgram(t, dir, redis.URL())
			noError(t, openOrders(t, rt).ArchiveAndTrim(ctx))
			noError(t, rt.Stop(ctx))
			noError(t, os.RemoveAll(filepath.Join(datadir.Dir(dir).History(), "shop")))
			flipBitOf(t, datadir.Dir(dir).Archive(), "DoOmEd")
			switch event {
			case "restart":
				redis.Stop()
				redis.Restart()
			case "XDEL":
				redis.Do(event, key, middle)
			case "XTRIM":
				redis.Do(event, key, "MAXLEN", "2")
			case "FLUSHALL":
				redis.Do(event)
			}

			operator{t, []string{"--data", dir}}.run("archive repair --yes", false, "--redis")
			o.run("archive repair --yes", true, want)
			if want == "recovered" {
				redis.Do("FLUSHALL")
				wantNumbers(t, 3, o.flags...)
			}
		})
	}
}
