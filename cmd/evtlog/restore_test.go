package main

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// In a directory, an append is archived before the command ends.
func TestRestoreNamesTheStreamsOfRedisThatAreNewerThanTheBackup(t *testing.T) {
	t.Parallel()
	redis, dir, backup := redistest.Start(t), filepath.Join(t.TempDir(), "data"), filepath.Join(t.TempDir(), "backup")
	o := operator{t, []string{"--data", dir, "--redis", redis.URL()}}
	s := serveData(t, dir, nil, "--redis", redis.URL())
	s.post(t, 0, 1)
	noError(t, s.end(syscall.SIGTERM))
	o.run("backup --to "+backup, true, "1 record,")
	wantExit(t, exitOK, "", "0", append([]string{"append", "shop/new"}, o.flags...)...)
	redis.Do("XADD", "emq:{shop}:stream:never-archived", "*", "n", "0")
	noError(t, os.RemoveAll(dir))

	epoch := func() []string {
		return redis.List("HMGET", "emq:{shop}:stream:orders:epoch", "epoch", "server", "archive")
	}
	before := epoch()
	for _, mode := range []string{"--dry-run", "--yes"} {
		if now := epoch(); len(now) != 3 || now[0] == "" || !slices.Equal(now, before) {
			t.Errorf("before the restore, the stream's epoch changed from %q to %q", before, now)
		}
		o.run("restore --from "+backup+" "+mode, false, `"evtlog restore shop/new"`)
	}
	o.run("restore shop/new --yes --from "+backup, true, "shop/new  1 ")
	o.run("restore shop/new --yes --from "+backup, true, "shop/new that are newer than the backup")
	o.run("restore --yes --from "+backup, true, "shop/orders")
	redis.Do("FLUSHALL")
	o.run("replay shop/new", true, `"data":0`)
}

func TestRestoreSaysThatADeletedStreamStaysEmpty(t *testing.T) {
	t.Parallel()
	dir, backup := t.TempDir(), filepath.Join(t.TempDir(), "backup")
	o := operator{t, []string{"--data", dir}}
	appendAndUpload(t, dir, 0, 2)
	o.run("backup --to "+backup, true, "2 records")
	o.run("stream delete shop/orders --yes", true, "deleted")
	noError(t, os.Remove(datadir.Dir(dir).Archive()))

	o.run("restore --yes --from "+backup, true, "were not restored")
	wantNumbers(t, 0, "--data", dir)
}

// loseArchiveAndNewestRecord leaves a bucket that lacks the second record, without a tombstone that explains why.
func loseArchiveAndNewestRecord(t *testing.T, dir string) {
	t.Helper()
	operator{t, []string{"--data", dir}}.run("erase shop/orders order-1 --yes", true, "1 record,")
	noError(t, os.Remove(datadir.Dir(dir).Archive()))
	tombstones := segment.Folder(evtlog.StreamName("shop/orders").Tombstones())
	noError(t, os.RemoveAll(filepath.Join(datadir.Dir(dir).History(), tombstones)))
}

func TestRestoreNamesBothAlternativesAfterAConflict(t *testing.T) {
	t.Parallel()
	dir, backup, empty := t.TempDir(), filepath.Join(t.TempDir(), "backup"), t.TempDir()
	o := operator{t, []string{"--data", dir}}
	appendAndUpload(t, dir, 0, 2)
	o.run("backup --to "+backup, true, "2 records")
	loseArchiveAndNewestRecord(t, dir)

	o.run("restore --yes --from "+backup, false, "from the bucket alone")
	o.run("restore --yes", true, "shop/orders")
	wantNumbersAndGap(t, 1, "--data", dir)

	o.run("restore --yes --from "+backup, false, "an empty bucket")
	wantExit(t, exitOK, "", "", "restore", "--yes", "--from", backup, "--data", empty)
	wantNumbers(t, 2, "--data", empty)
}

func TestRestoreAdviceKeepsTheBackupOfOtherStreams(t *testing.T) {
	t.Parallel()
	dir, backup := t.TempDir(), filepath.Join(t.TempDir(), "backup")
	o := operator{t, []string{"--data", dir}}
	appendAndUpload(t, dir, 0, 2)
	wantExit(t, exitOK, "", "7", "append", "shop/payments", "--data", dir)
	o.run("backup --to "+backup, true, "shop/payments")
	loseArchiveAndNewestRecord(t, dir)

	o.run("restore --yes --from "+backup, false, `"evtlog restore shop/payments"`)
	o.run("restore shop/payments --yes --from "+backup, false, "Restore the remaining streams")
	o.run("restore --yes", true, "shop/orders")
	wantNumbersAndGap(t, 1, "--data", dir)
	o.run("replay shop/payments", true, `"data":7`)
}

func TestABackupThatLacksRecordsIsKeptAndFails(t *testing.T) {
	t.Parallel()
	redis, dir, backup := redistest.Start(t), t.TempDir(), filepath.Join(t.TempDir(), "backup")
	s := serveData(t, dir, nil, "--redis", redis.URL(), "shop/unserved")
	wantExit(t, exitOK, "", "0", "append", "shop/unserved", "--data", dir)
	noError(t, s.end(syscall.SIGTERM))
	s = serveData(t, dir, nil, "--redis", redis.URL())
	s.post(t, 0, 2)
	redis.Do("XADD", "emq:{shop}:stream:unserved", "*", "n", "1")

	wantExit(t, exitFailed, "shop/unserved: some records up to", "", "backup", "--data", dir, "--to", backup)
	wantNumbers(t, 2, "--data", backup)
}

func TestDamagedBackupDoesNotBlockRestoreFromIntactBackup(t *testing.T) {
	t.Parallel()
	dir, target, damaged := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "backup")
	appendAndUpload(t, dir, 0, 2)
	wantExit(t, exitOK, "", "", "backup", "--data", dir, "--to", damaged)
	segment := filepath.Join(damaged, "history", "shop", "orders", "ffffffffffffffff.parquet")
	data, err := os.ReadFile(segment)
	noError(t, err)
	data[20] ^= 1 // in the first row group
	noError(t, os.WriteFile(segment, data, 0o600))

	o := operator{t, []string{"--data", target}}
	o.run("restore --yes --from "+damaged, false, "use another backup")
	o.run("restore --dry-run --from "+dir, true, "nothing was changed")
	o.run("restore --yes --from "+dir, true, "shop/orders")
	wantNumbers(t, 2, "--data", target)
}

func TestRestoreWarnsIfTheBucketIsAheadOfTheBackup(t *testing.T) {
	t.Parallel()
	dir, backup := t.TempDir(), filepath.Join(t.TempDir(), "backup")
	o := operator{t, []string{"--data", dir}}
	appendAndUpload(t, dir, 0, 2)
	o.run("backup --to "+backup, true, "2 records")
	appendAndUpload(t, dir, 2, 4)
	noError(t, os.Remove(datadir.Dir(dir).Archive()))

	for _, mode := range []string{"--dry-run", "--yes"} {
		o.run("restore --from "+backup+" "+mode, true, "shop/orders that are newer than the backup")
	}
}

// wantNumbersAndGap is like wantNumbers, for a stream in which a gap follows the numbers.
func wantNumbersAndGap(t *testing.T, end int, where ...string) {
	t.Helper()
	wantNumbers(t, end, append([]string{"--limit", strconv.Itoa(end)}, where...)...)
	if ids := (operator{t, where}).run("replay shop/orders -o id", false, "are missing"); len(ids) != end {
		t.Fatalf("%d records before the gap, want %d", len(ids), end)
	}
}

func TestRestoreFromTheBucketAloneEndsWithAGap(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	o := operator{t, []string{"--data", dir}}
	appendAndUpload(t, dir, 0, 2)
	dropOrders(t, dir)
	o.run("restore --yes", true, "shop/orders")
	wantNumbers(t, 2, "--data", dir) // an archive that was never lost gets no gap

	noError(t, os.Remove(datadir.Dir(dir).Archive()))
	first := o.run("restore --yes", true, "shop/orders")
	if again := o.run("restore --yes", true, "shop/orders"); !slices.Equal(again, first) {
		t.Errorf("a second restore changed %q to %q", first, again)
	}
	wantNumbersAndGap(t, 2, "--data", dir)
	appendAndUpload(t, dir, 2, 3)
	o.run("backup --to "+filepath.Join(t.TempDir(), "backup"), true, "3 records")
}

func TestBackupNamesAStreamThatWasNeverArchived(t *testing.T) {
	t.Parallel()
	redis, dir, backups := redistest.Start(t), t.TempDir(), t.TempDir()
	o := operator{t, []string{"--data", dir, "--redis", redis.URL()}}
	rt := startProgram(t, dir, redis.URL())
	redis.Do("XADD", "emq:{shop}:stream:forgotten", "*", "n", "0")
	o.run("backup --to "+filepath.Join(backups, "running"), false, "shop/forgotten exists only in Redis")
	noError(t, rt.Stop(t.Context()))
	o.run("backup --to "+filepath.Join(backups, "stopped"), false, "shop/forgotten exists only in Redis")
}
