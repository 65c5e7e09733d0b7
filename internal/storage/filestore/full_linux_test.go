package filestore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

// Only Linux has the child that appends under a limit.
var _ = addChild("limited", appendUnderALimit)

// fillUp appends until there is no room. Then the volume must say so each time,
// hold everything, and continue after makeRoom.
func fillUp(v *Store, makeRoom func() error) error {
	next := 1
	add := func() error {
		_, err := v.Append(context.Background(), feed, id(next-1), archivetest.Records(next, next+49))
		return err
	}
	err := error(nil)
	for ; err == nil; next += 50 {
		err = add()
	}
	next -= 50
	for range 3 {
		if !errors.Is(err, ErrFull) {
			return fmt.Errorf("append without room: %w", err)
		}
		err = add()
	}
	if err := holds(v, feed, next-1); err != nil {
		return err
	}
	if err := errors.Join(makeRoom(), add(), holds(v, feed, next+49)); err != nil {
		return fmt.Errorf("with room again: %w", err)
	}
	_, err = v.Verify(context.Background())
	return err
}

// appendUnderALimit fills a volume up to a limit on the size of files, which needs
// no rights to set.
func appendUnderALimit(path string) error {
	signal.Ignore(syscall.SIGXFSZ)
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit); err != nil {
		return err
	}
	lower := limit
	lower.Cur = 512 << 10
	if err := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &lower); err != nil {
		return err
	}
	v, err := Open(path)
	if err != nil {
		return err
	}
	return errors.Join(fillUp(v, func() error { return syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit) }), v.Close())
}

func TestFileSizeLimit(t *testing.T) {
	t.Parallel()
	if out, err := startChild("limited", filepath.Join(t.TempDir(), "archive.db")).Output(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

var _ = addChild("overtaken", overtakeFailedCommit)

// failedCommitHook is a logger that calls run after bbolt has undone a commit and released its lock.
type failedCommitHook struct {
	bbolt.DefaultLogger
	run func()
}

func (h *failedCommitHook) Errorf(format string, _ ...any) {
	if strings.HasPrefix(format, "Committing transaction failed") {
		h.run()
	}
}

// overtakeFailedCommit lets a small write try to commit immediately after a large write has run out of space.
func overtakeFailedCommit(path string) (err error) {
	const limit = 512 << 10
	signal.Ignore(syscall.SIGXFSZ)
	if err := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: limit, Max: limit}); err != nil {
		return err
	}
	v := &Store{path: path}
	write := func(size int) error {
		return v.update(func(tx *bbolt.Tx) error {
			bucket, err := tx.CreateBucketIfNotExists([]byte("test"))
			if err != nil {
				return err
			}
			return bucket.Put([]byte("key"), make([]byte, size))
		})
	}
	errSmall := errors.New("bbolt did not report a failed commit")
	hook := &failedCommitHook{run: func() {
		errSmall = nil
		unlocked := v.writeMu.TryLock()
		if unlocked {
			v.writeMu.Unlock()
			errSmall = write(1)
		}
	}}
	hook.Logger = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	v.db, err = bbolt.Open(path, 0o600, &bbolt.Options{Logger: hook})
	if err != nil {
		return err
	}
	defer v.db.Close()
	for range 3 { // leaves free pages for the small write
		if err := write(1); err != nil {
			return err
		}
	}
	if err := write(2 * limit); !errors.Is(err, ErrFull) {
		return fmt.Errorf("the large write did not return ErrFull: %w", err)
	}
	return errors.Join(errSmall, write(1))
}

func TestConcurrentWriteDoesNotMakeFullDiskPermanent(t *testing.T) {
	t.Parallel()
	if out, err := startChild("overtaken", filepath.Join(t.TempDir(), "archive.db")).Output(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// On a real full disk, if the system lets the test make a small one.
func TestFullDisk(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=1280k"); err != nil {
		// TestFileSizeLimit goes the same way with another error of the system.
		t.Logf("no right to mount a small disk (%v)", err)
		return
	}
	defer func() {
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	}()
	ballast := filepath.Join(dir, "ballast")
	if err := os.WriteFile(ballast, make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	v, err := Open(filepath.Join(dir, "archive.db"))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(fillUp(v, func() error { return os.Remove(ballast) }), v.Close()); err != nil {
		t.Fatal(err)
	}
}
