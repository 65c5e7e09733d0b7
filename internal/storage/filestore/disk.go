package filestore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"sync"
	"time"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/storage/diskspace"
	"github.com/evtlog/evtlog/internal/storage/suggest"
	"github.com/evtlog/evtlog/internal/storage/wal"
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
	if err := store.checkWritable(); err != nil {
		return err
	}
	return store.view(func(*bbolt.Tx) error { return nil })
}

// An allowance lets appends skip the checks of the disk for a limited time and number of bytes.
type allowance struct {
	mu      sync.Mutex
	bytes   int64
	expires time.Time
}

// allowanceTime is how long appends may overlook that another program has filled the disk or deleted the
// write-ahead log.
const allowanceTime = 100 * time.Millisecond

func (a *allowance) grant(bytes int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.bytes = bytes
	a.expires = time.Now().Add(allowanceTime)
}

// spend reports whether the allowance covers size more bytes.
func (a *allowance) spend(size int) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.bytes -= int64(size)
	return a.bytes >= 0 && time.Now().Before(a.expires)
}

// checkDisk runs the checks before an append of size bytes. It usually needs no system call.
func (store *Store) checkDisk(ctx context.Context, size int) error {
	isCovered := store.allowance.spend(size)
	if isCovered {
		return nil
	}
	if err := store.rescueTail(); err != nil {
		return err
	}
	// A small block can occupy many times its size in bbolt, so check every append on a nearly full disk.
	const allowed, plenty = 1 << 20, 64 << 20
	if store.spareDiskBytes() >= plenty+int64(size) {
		store.allowance.grant(allowed)
		return nil
	}
	store.keepBallast() // by the time that appends are rejected, the disk may have no room for the ballast
	return store.checkRoom(ctx, size)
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
	return store.full(errors.New("the remaining space is reserved for deleting records"))
}

// hasRoom counts the file's free pages as free space, because the file never shrinks.
func (store *Store) hasRoom(size int) bool {
	return store.spareDiskBytes() >= int64(size)-store.freeBytes()
}

// spareDiskBytes returns the disk's free space minus its reserve, which can be negative.
func (store *Store) spareDiskBytes() int64 {
	disk, _ := diskspace.Of(filepath.Dir(store.location.path))
	if disk.Size == 0 { // unknown or unlimited, so the write itself reports a full disk
		return math.MaxInt64
	}
	return int64(min(disk.Free, math.MaxInt64)) - int64(disk.Reserve())
}

// Probe returns the error that the append of a large record would get now, such as [ErrFull]. It appends nothing.
func (store *Store) Probe(ctx context.Context) error {
	if err := store.Err(); err != nil {
		return err
	}
	if err := store.checkRoom(ctx, evtlog.MaxRecordBytes); err != nil {
		return err
	}
	return store.Checkpoint() // only a write reveals a quota
}

func (store *Store) full(cause error) error {
	return fmt.Errorf("cannot write to %q: %w: %w; %s", store.path, ErrFull, cause, diskspace.FullRemedy(filepath.Dir(store.location.path)))
}

// ballastBytes is enough for a drop, including its checkpoint, and the first step of a garbage collection.
func ballastBytes(disk diskspace.Space) uint64 { return disk.Reserve() / 4 }

// ringPages returns the size of a write-ahead log in dir. A disk below 512 MiB gets a smaller ring, so that
// its ballast still makes room for a checkpoint.
func ringPages(dir string) int {
	disk, _ := diskspace.Of(dir)
	if disk.Size == 0 {
		return wal.MaxPages
	}
	return min(int(ballastBytes(disk)/2/wal.PageSize), wal.MaxPages)
}

// ballastPath returns the path of a file that occupies a part of the reserve, so that other programs
// cannot take that part.
func (store *Store) ballastPath() string { return store.location.path + ".ballast" }

// keepBallast creates the ballast file if it is missing and the disk has room.
func (store *Store) keepBallast() {
	if _, err := os.Stat(store.ballastPath()); err == nil {
		return
	}
	disk, _ := diskspace.Of(filepath.Dir(store.location.path))
	if size := ballastBytes(disk); disk.Free > 2*size {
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
