package filestore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog/internal/storage/diskspace"
	"github.com/evtlog/evtlog/internal/storage/suggest"
)

// A location identifies the file that a Store has opened.
type location struct {
	// path is absolute, because the process may change its working directory.
	path string
	info fs.FileInfo
}

func locate(path string) (l location, err error) {
	l.path, err = filepath.Abs(path)
	if err != nil {
		return l, err
	}
	l.info, err = os.Stat(l.path)
	return l, err
}

// check returns an error unless the next start would open the same file. The operating system accepts
// writes to a deleted file, and discards them when the process exits.
func (l location) check() error {
	now, err := os.Stat(l.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return &CorruptError{Path: l.path, Reason: "the file was deleted or moved while it was open", remedy: l.rescue()}
	case err != nil:
		return fmt.Errorf("cannot check the archive file: %w", err)
	case !os.SameFile(l.info, now):
		return &CorruptError{Path: l.path, Reason: "the file was replaced while it was open", remedy: l.rescue()}
	case now.Size() < l.info.Size():
		return &CorruptError{Path: l.path, Reason: "the file was overwritten while it was open", remedy: restoreRemedy}
	}
	return nil
}

func (l location) rescue() string {
	return "keep this process running, because it can still read the records, and either move the file back or " +
		suggest.Run("evtlog backup --to NEW_DIR", filepath.Dir(l.path))
}

// Err returns the reason why every write fails until an operator intervenes, or nil. If the file was
// deleted or replaced, the error wraps archive.ErrCorrupt.
func (store *Store) Err() error {
	if failure := store.failure.Load(); failure != nil {
		return *failure
	}
	if err := store.location.check(); err != nil {
		return err
	}
	return store.view(func(*bbolt.Tx) error { return nil })
}

// checkRoom returns [ErrFull] if size more bytes would use the disk's reserve, even after a garbage
// collection.
func (store *Store) checkRoom(ctx context.Context, size int) error {
	if store.hasRoom(size) {
		return nil
	}
	if err := store.CollectGarbage(ctx, endOfTime); err != nil {
		return err
	}
	if store.hasRoom(size) {
		return nil
	}
	store.keepBallast()
	return store.full(errors.New("the remaining space is reserved for deleting records"))
}

// hasRoom counts the file's free pages as free space, because the file never shrinks.
func (store *Store) hasRoom(size int) bool {
	disk, err := diskspace.Of(filepath.Dir(store.location.path))
	if err != nil {
		return true // the write itself reports a full disk
	}
	isUnlimited := disk.Size == 0
	return isUnlimited || disk.Free+uint64(store.freeBytes()) >= disk.Reserve()+uint64(size)
}

func (store *Store) full(cause error) error {
	return fmt.Errorf("cannot write to %q: %w: %w; %s", store.path, ErrFull, cause, diskspace.FullRemedy(filepath.Dir(store.location.path)))
}

// maxBallast is enough for a drop and the first step of a garbage collection.
const maxBallast = 1 << 20

// ballastPath returns the path of a file that occupies a part of the reserve, so that other programs
// cannot take that part.
func (store *Store) ballastPath() string { return store.location.path + ".ballast" }

// keepBallast creates the ballast file if it is missing and the disk has room.
func (store *Store) keepBallast() {
	if _, err := os.Stat(store.ballastPath()); err == nil {
		return
	}
	disk, _ := diskspace.Of(filepath.Dir(store.location.path))
	if size := min(disk.Reserve()/4, maxBallast); disk.Free > 2*size {
		_ = os.WriteFile(store.ballastPath(), make([]byte, size), 0o600)
	}
}

// withBallast runs a write that frees space. If the disk is full, it removes the ballast file and retries.
func (store *Store) withBallast(write func() error) error {
	if err := write(); !errors.Is(err, ErrFull) {
		return err
	}
	_ = os.Remove(store.ballastPath())
	return write()
}
