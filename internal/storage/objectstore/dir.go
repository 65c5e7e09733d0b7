package objectstore

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/gofrs/flock"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/busyfile"
)

// dirStore implements archive.ObjectStore with one file per object below a root directory. Writers serialise
// through a lock file, and replace an object by renaming a temporary file.
type dirStore struct {
	root string
	// reading is read-locked while an object's file is open. Windows cannot replace or remove an open
	// file, so overlapping reads could otherwise exclude a writer indefinitely.
	reading sync.RWMutex
	folders folderCache
}

// etagBytes is the number of trailing bytes that are hashed to compute a file's ETag. The tail is
// sufficient, because every version of a segment has a different footer.
const etagBytes = 4096

func openDir(root string) (archive.ObjectStore, error) {
	root, err := filepath.Abs(root)
	if err != nil {
		return nil, err
	}
	return &dirStore{root: root}, os.MkdirAll(root, 0o750)
}

func (d *dirStore) path(name string) string { return filepath.Join(d.root, filepath.FromSlash(name)) }

// open opens an object's file and computes its version. For a missing object it returns a nil file
// and an empty ETag.
func (d *dirStore) open(name string) (*os.File, archive.Object, error) {
	var f *os.File
	err := busyfile.Retry(func() (err error) { // another process may be replacing the file
		f, err = os.Open(d.path(name))
		return err
	})
	if err != nil {
		return nil, archive.Object{}, d.ignoreMissing(err)
	}
	info, err := f.Stat()
	if err != nil {
		return f, archive.Object{}, err
	}
	tail := make([]byte, min(info.Size(), etagBytes))
	_, err = f.ReadAt(tail, info.Size()-int64(len(tail)))
	return f, archive.Object{Name: name, Size: info.Size(), ETag: fmt.Sprintf("%d-%x", info.Size(), sha256.Sum256(tail))}, err
}

func (d *dirStore) stat(name string) (archive.Object, error) {
	d.reading.RLock()
	defer d.reading.RUnlock()
	f, o, err := d.open(name)
	_ = f.Close()
	return o, err
}

// ignoreMissing suppresses fs.ErrNotExist, unless the store's root directory itself is missing.
func (d *dirStore) ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		_, err = os.Stat(d.root)
	}
	return err
}

func (d *dirStore) List(ctx context.Context, folder, after string, limit int) (list []archive.Object, err error) {
	if folder == "lost+found/" {
		return nil, nil
	}
	names, err := d.folders.names(d.path(folder))
	if err != nil {
		return nil, d.ignoreMissing(err)
	}
	first := sort.Search(len(names), func(i int) bool {
		name := folder + names[i]
		return name > after || isFolder(name) && strings.HasPrefix(after, name)
	})
	for _, name := range names[first:] {
		if len(list) == limit {
			break
		}
		found, err := d.listEntry(ctx, folder+name, after, limit-len(list))
		if err := errors.Join(err, ctx.Err()); err != nil {
			return nil, err
		}
		list = append(list, found...)
	}
	return list, nil
}

func isFolder(name string) bool { return strings.HasSuffix(name, "/") }

// listEntry lists a subfolder or a single file, which may have been removed in the meantime.
func (d *dirStore) listEntry(ctx context.Context, name, after string, limit int) ([]archive.Object, error) {
	if isFolder(name) {
		return d.List(ctx, name, after, limit)
	}
	o, err := d.stat(name)
	if o.ETag == "" {
		return nil, err
	}
	return []archive.Object{o}, err
}

func (d *dirStore) Get(_ context.Context, o archive.Object, offset, n int64) ([]byte, error) {
	d.reading.RLock()
	defer d.reading.RUnlock()
	f, found, err := d.open(o.Name)
	if f != nil {
		defer f.Close()
	}
	if err != nil {
		return nil, err
	}
	if found.ETag != o.ETag {
		return nil, archive.ErrObjectChanged
	}
	data := make([]byte, n)
	_, err = f.ReadAt(data, offset)
	return data, err
}

func (d *dirStore) Put(ctx context.Context, o archive.Object, data []byte) error {
	return d.change(ctx, o.Name, func() error {
		found, err := d.stat(o.Name)
		if err != nil {
			return err
		}
		if found.ETag != o.ETag {
			return archive.ErrObjectChanged
		}
		if err := d.checkRoom(found, data); err != nil {
			return err
		}
		defer func() { _ = os.Remove(d.path(partFile)) }() // after a failure, it would keep a copy of the records
		if err := d.writePart(data); err != nil {
			return err
		}
		if err := os.MkdirAll(d.path(path.Dir(o.Name)), 0o750); err != nil {
			return err
		}
		return d.withoutReaders(func() error { return os.Rename(d.path(partFile), d.path(o.Name)) })
	})
}

func (d *dirStore) Delete(ctx context.Context, name string) error {
	return d.ignoreMissing(d.change(ctx, name, func() error {
		return d.withoutReaders(func() error { return os.Remove(d.path(name)) })
	}))
}

// withoutReaders runs f between this store's reads, and retries it while another program has the file open.
func (d *dirStore) withoutReaders(f func() error) error {
	return busyfile.Retry(func() error {
		d.reading.Lock()
		defer d.reading.Unlock()
		return f()
	})
}

// change runs f while holding the lock file, and then syncs the parent directories of name.
func (d *dirStore) change(ctx context.Context, name string, f func() error) error {
	lock := flock.New(d.path(".lock"))
	if _, err := lock.TryLockContext(ctx, 5*time.Millisecond); err != nil {
		return err
	}
	defer lock.Close()
	err := f()
	d.folders.forget(d.path(name))
	if err != nil {
		return err
	}
	d.keepBallast()
	for name != "." && runtime.GOOS != "windows" { // Windows cannot sync a directory
		name = path.Dir(name)
		folder, err := os.Open(d.path(name))
		if err != nil {
			return err
		}
		if err := errors.Join(folder.Sync(), folder.Close()); err != nil {
			return err
		}
	}
	return nil
}
