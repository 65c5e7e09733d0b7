// Package archivefile stores an [archive.Archive] in a local file, which one process at a
// time can open for writing. To share an archive between processes, use package archive/replica.
//
// When Append returns nil, the records have been synced to disk. A rejected append changes nothing.
// If the disk is full, the error wraps evtlog.ErrNoSpace, and the file is unchanged too. Appends
// leave up to 32 MiB of the disk free, so that records can still be deleted. If the file is deleted or
// replaced while it is open, appends fail, but its records remain readable until Close.
//
// Small appends are first stored in a write-ahead log of 4 MiB, whose name is that of the file followed by
// "-wal". Close removes the log. After a crash, keep the two files together, because the archive cannot be
// opened without its log.
//
// Every read verifies checksums, and a hash chain covers all records. Corruption is reported as an
// error that wraps [archive.ErrCorrupt], and never appears as wrong data or as a missing stream or
// key. Keep the file on a local disk, because locks and fsync are unreliable on network file systems.
package archivefile

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// handle lets File embed the methods of an archive without exporting a field.
type handle = filestore.Handle

// check lets a runtime report the faults of the file in its health.
type check = tier.FileCheck

// File is an open archive file. It implements [archive.Archive] and is safe for concurrent use.
//
// A background goroutine frees the space of dropped records for reuse. The file itself shrinks only
// when you run "evtlog archive compact".
type File struct {
	handle
	check
	store  *filestore.Store
	stopGC context.CancelFunc
	gc     sync.WaitGroup
}

// Create creates an empty archive file at path, and opens it. Call Create once, when you set up a
// deployment, and [Open] at every start. The error wraps [fs.ErrExist] if the file exists. The caller
// must call [File.Close].
func Create(path string) (*File, error) {
	if _, err := os.Lstat(path); err == nil {
		return nil, fmt.Errorf("cannot create archive file %q: %w; use that file, or choose another path", path, fs.ErrExist)
	}
	return openOrCreate(path)
}

// Open opens an existing archive file. It never creates a file, because a wrong path or a missing
// mount would then look like a log without records. The caller must call [File.Close].
//
// The error wraps [fs.ErrNotExist] if the file is missing, [archive.ErrLocked] if another process has
// the file open, and [archive.ErrCorrupt] if the file is damaged or zero bytes long, or if its
// write-ahead log is missing or belongs to another file. Open never modifies a damaged file.
func Open(path string) (*File, error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf(`cannot open the archive file: %w; correct the path, or start a new deployment with "evtlog archive create" or archivefile.Create`, err)
	}
	return openOrCreate(path)
}

func openOrCreate(path string) (*File, error) {
	store, err := filestore.Open(path)
	if err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	f := &File{handle: store, check: store.Err, store: store, stopGC: stop}
	f.gc.Go(func() {
		store.RunGC(ctx, func(err error) {
			slog.Default().Error("archive garbage collection failed", "err", err)
		})
	})
	return f, nil
}

// OpenReadOnly opens an existing archive file without write access, for example a backup on a
// read-only mount. Append and Drop cannot change the file. The caller must call [File.Close].
//
// Several readers can share a file, but not with a writer: whoever opens the file second receives
// [archive.ErrLocked]. See [Open] for the other errors.
func OpenReadOnly(path string) (*File, error) {
	store, err := filestore.OpenReadOnly(path)
	if err != nil {
		return nil, err
	}
	return &File{handle: store, check: store.Err, store: store, stopGC: func() {}}, nil
}

// Streams returns a summary of every stream in the file, sorted by name.
func (f *File) Streams() ([]archive.Stream, error) { return f.store.Streams() }

// Size returns the size of the file in bytes, including space that is free for reuse, but excluding the
// write-ahead log.
func (f *File) Size() (int64, error) {
	info, err := os.Stat(f.store.Path())
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}

// Verify reads the whole file and checks its records and indexes. If the file is damaged, the error
// wraps [archive.ErrCorrupt], and you should run "evtlog archive repair".
func (f *File) Verify(ctx context.Context) (archive.Report, error) { return f.store.Verify(ctx) }

// Close waits for calls in progress, moves the records in the write-ahead log to the file, and closes the
// file. If that fails, the log remains for the next Open. Later reads and writes fail with evtlog.ErrStopped.
func (f *File) Close() error {
	f.stopGC()
	f.gc.Wait()
	return f.store.Close()
}
