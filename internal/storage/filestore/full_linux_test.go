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

var _ = addChild("limited", appendUnderALimit)

// fillUp appends until the disk is full. The Store must then keep returning ErrFull, keep all
// records, and accept appends again after makeRoom.
func fillUp(store *Store, makeRoom func() error) error {
	next := 1
	add := func() error {
		_, err := store.Append(context.Background(), feed, id(next-1), archivetest.Records(next, next+49))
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
	if err := checkRecords(store, feed, next-1); err != nil {
		return err
	}
	if err := errors.Join(makeRoom(), add(), checkRecords(store, feed, next+49)); err != nil {
		return fmt.Errorf("with room again: %w", err)
	}
	_, err = store.Verify(context.Background())
	return err
}

// appendUnderALimit simulates a full disk with RLIMIT_FSIZE, which requires no privileges.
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
	store, err := Open(path)
	if err != nil {
		return err
	}
	return errors.Join(fillUp(store, func() error { return syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit) }), store.Close())
}

func TestStoreRecoversFromFileSizeLimit(t *testing.T) {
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
	store := &Store{path: path}
	write := func(size int) error {
		return store.update(func(tx *bbolt.Tx) error {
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
		unlocked := store.writeMu.TryLock()
		if unlocked {
			store.writeMu.Unlock()
			errSmall = write(1)
		}
	}}
	hook.Logger = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	store.db, err = bbolt.Open(path, 0o600, &bbolt.Options{Logger: hook})
	if err != nil {
		return err
	}
	defer store.db.Close()
	store.lastTxID.Store(1) // of a new bbolt file
	store.location, err = locate(path)
	if err != nil {
		return err
	}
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

// This test fills a real tmpfs, if it is permitted to mount one.
func TestStoreRecoversFromFullDisk(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=1280k"); err != nil {
		// TestStoreRecoversFromFileSizeLimit covers the same code with another errno.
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
	store, err := Open(filepath.Join(dir, "archive.db"))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(fillUp(store, func() error { return os.Remove(ballast) }), store.Close()); err != nil {
		t.Fatal(err)
	}
}
