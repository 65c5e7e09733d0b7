package datadir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("the error is %v; want one with %q", err, text)
	}
}

// use opens a directory, calls do unless it is nil, and closes the directory.
func use(t *testing.T, dir Dir, opts Options, do func(*Directory)) error {
	t.Helper()
	d, err := Open(t.Context(), dir, opts)
	if err != nil {
		return err
	}
	if do != nil {
		do(d)
	}
	return d.Close()
}

// withHistory returns a directory with one record, which has left the archive for the bucket.
func withHistory(t *testing.T) Dir {
	t.Helper()
	dir := Dir(t.TempDir())
	check(t, use(t, dir, Options{}, func(d *Directory) {
		id, err := evtid.FromSnowflake(1 << 40)
		check(t, err)
		_, err = d.File().Append(t.Context(), "a/b", evtid.ID{}, []evtlog.Record{{ID: id, Fields: []evtlog.Field{evtlog.F("n", "1")}}})
		check(t, err)
		check(t, d.Archive().Upload(t.Context(), "a/b"))
		check(t, d.File().Drop(t.Context(), "a/b", archive.Floor{Dropped: id}))
	}))
	return dir
}

func TestEraseContinuesAnInterruptedFirstUpload(t *testing.T) {
	t.Parallel()
	dir := Dir(t.TempDir())
	check(t, use(t, dir, Options{}, func(d *Directory) {
		id, err := evtid.FromSnowflake(1 << 40)
		check(t, err)
		_, err = d.File().Append(t.Context(), "a/b", evtid.ID{}, []evtlog.Record{{ID: id, Fields: []evtlog.Field{evtlog.F("key", "ada")}}})
		check(t, err)
		check(t, d.File().Drop(t.Context(), "a/b", archive.Floor{Owner: 7})) // the first step of an upload
	}))
	check(t, use(t, dir, Options{Purpose: Command}, func(d *Directory) {
		if n, err := d.Archive().Erase(t.Context(), "a/b", evtid.Max, "ada"); n != 1 || err != nil {
			t.Errorf("%d erased: %v", n, err)
		}
	}))
}

func onBucket(bucket string) Options {
	return Options{History: history.Config{Bucket: bucket}}
}

func TestNewBucketMustContinueTheArchive(t *testing.T) {
	t.Parallel()
	dir, other := withHistory(t), withHistory(t)
	wantError(t, use(t, dir, onBucket(t.TempDir()), nil), "copy them first")
	wantError(t, use(t, dir, onBucket(other.History()), nil), "belongs to a different archive")
	wantError(t, use(t, Dir(t.TempDir()), onBucket(other.History()), nil), "evtlog restore")

	moved := filepath.Join(t.TempDir(), "moved")
	check(t, os.Rename(dir.History(), moved))
	check(t, use(t, dir, onBucket(moved), func(d *Directory) {
		rt, err := d.Start(t.Context(), runtime.Config{})
		check(t, err)
		check(t, rt.Stop(t.Context()))
	}))
	check(t, os.Rename(moved, moved+".unmounted"))
	wantError(t, use(t, dir, Options{}, nil), "mount the bucket")
}

func TestUnfinishedRestoreIsNotServed(t *testing.T) {
	t.Parallel()
	dir := withHistory(t)
	check(t, os.Remove(dir.Archive()))
	check(t, use(t, dir, Options{Purpose: DryRestore}, nil))
	wantError(t, use(t, dir, Options{}, nil), "archive.db is missing")

	check(t, use(t, dir, Options{Purpose: Restore}, func(d *Directory) {
		wantError(t, d.FinishRestore(t.Context()), "contains stream a/b")
	}))
	wantError(t, use(t, dir, Options{}, nil), "unfinished restore")
}

func TestCommandCreatesNoDirectory(t *testing.T) {
	t.Parallel()
	dir := Dir(filepath.Join(t.TempDir(), "misspelt"))
	wantError(t, use(t, dir, Options{Purpose: Command}, nil), "not a data directory")
	check(t, use(t, dir, Options{Purpose: DryRestore}, nil))
	if !isAbsent(string(dir)) {
		t.Error("the directory was created")
	}
}

// Only root can change a file's owner, so for other users this test covers only checkUser.
func TestRootLeavesAnotherUsersDirectoryAlone(t *testing.T) {
	t.Parallel()
	dir := withHistory(t)
	if os.Geteuid() == 0 {
		check(t, os.Chown(dir.Archive(), 65532, 65532))
		wantError(t, use(t, dir, Options{Purpose: Command}, nil), "sudo -u '#65532'")
	}
	for _, purpose := range []Purpose{Serve, Command, Restore, DryRestore} {
		wantError(t, dir.checkUser(0, purpose), "run the command with sudo -u")
	}
	check(t, dir.checkUser(0, Read))
	check(t, dir.checkUser(65532, Command))
}

func TestUnusableBackupSuggestsAnotherBackup(t *testing.T) {
	t.Parallel()
	for _, size := range []int{0, 1 << 16} { // an empty file, and a corrupt one
		dir := Dir(t.TempDir())
		if err := os.WriteFile(dir.Archive(), make([]byte, size), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := OpenBackup(t.Context(), dir, nil)
		wantError(t, err, "; use another backup")
	}
}
