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
	"strings"
	"time"

	"github.com/gofrs/flock"
)

// dir keeps each object in a file. A write takes a lock file and renames.
type dir string

// etagBytes is the number of a file's last bytes whose hash is its ETag. Each version of a segment has
// another footer.
const etagBytes = 4096

func openDir(root string) (Store, error) {
	root, err := filepath.Abs(root)
	if err != nil {
		return nil, err
	}
	return dir(root), os.MkdirAll(root, 0o750)
}

func (d dir) path(name string) string { return filepath.Join(string(d), filepath.FromSlash(name)) }

// open returns a file and its version. If it does not exist, the file is nil and the ETag empty.
func (d dir) open(name string) (*os.File, Object, error) {
	f, err := os.Open(d.path(name))
	if err != nil {
		return nil, Object{}, d.unlessAbsent(err)
	}
	info, err := f.Stat()
	if err != nil {
		return f, Object{}, err
	}
	tail := make([]byte, min(info.Size(), etagBytes))
	_, err = f.ReadAt(tail, info.Size()-int64(len(tail)))
	return f, Object{Name: name, Size: info.Size(), ETag: fmt.Sprintf("%d-%x", info.Size(), sha256.Sum256(tail))}, err
}

func (d dir) stat(name string) (Object, error) {
	f, o, err := d.open(name)
	_ = f.Close()
	return o, err
}

// unlessAbsent returns nil for a file that does not exist, provided that the store does.
func (d dir) unlessAbsent(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		_, err = os.Stat(string(d))
	}
	return err
}

func (d dir) List(ctx context.Context, folder, after string, limit int) (list []Object, err error) {
	err = fs.WalkDir(os.DirFS(string(d)), path.Clean(folder), func(name string, e fs.DirEntry, err error) error {
		switch {
		case len(list) == limit:
			return fs.SkipAll
		case name == "lost+found":
			return fs.SkipDir
		case err != nil || e.IsDir() || name <= after || strings.HasPrefix(e.Name(), "."):
			return d.unlessAbsent(err)
		}
		o, err := d.stat(name)
		if o.ETag != "" {
			list = append(list, o)
		}
		return errors.Join(err, ctx.Err())
	})
	return list, err
}

func (d dir) Get(_ context.Context, o Object, offset, n int64) ([]byte, error) {
	f, found, err := d.open(o.Name)
	if f != nil {
		defer f.Close()
	}
	if err != nil {
		return nil, err
	}
	if found.ETag != o.ETag {
		return nil, ErrChanged
	}
	data := make([]byte, n)
	_, err = f.ReadAt(data, offset)
	return data, err
}

func (d dir) Put(ctx context.Context, o Object, data []byte) error {
	return d.change(ctx, o.Name, func() error {
		found, err := d.stat(o.Name)
		if err != nil {
			return err
		}
		if found.ETag != o.ETag {
			return ErrChanged
		}
		// The name is fixed, so the next write replaces the remains of a crash.
		part, err := os.OpenFile(d.path(".part"), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o640)
		if err != nil {
			return err
		}
		_, err = part.Write(data)
		if err := errors.Join(err, part.Sync(), part.Close(), os.MkdirAll(d.path(path.Dir(o.Name)), 0o750)); err != nil {
			return err
		}
		return os.Rename(part.Name(), d.path(o.Name))
	})
}

func (d dir) Delete(ctx context.Context, name string) error {
	return d.unlessAbsent(d.change(ctx, name, func() error { return os.Remove(d.path(name)) }))
}

// change runs f under the lock, and syncs the directories above name.
func (d dir) change(ctx context.Context, name string, f func() error) error {
	lock := flock.New(d.path(".lock"))
	if _, err := lock.TryLockContext(ctx, 5*time.Millisecond); err != nil {
		return err
	}
	defer lock.Close()
	if err := f(); err != nil {
		return err
	}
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
