package archive

import (
	"context"
	"errors"
)

// S3Opener returns the objects at an s3:// URL, without contacting the server. Use Open of package
// [github.com/evtlog/evtlog/archive/s3]. A program passes that function explicitly, so that other
// programs do not link an S3 client.
type S3Opener func(url string) (ObjectStore, error)

// ErrObjectChanged is returned if an object was created, replaced or deleted since the caller listed it.
// List the object again and retry.
var ErrObjectChanged = errors.New("another process has changed the object")

// Object identifies one version of a stored object.
type Object struct {
	// Name is a path with slashes. ETag changes whenever the content changes.
	Name, ETag string
	// Size is in bytes.
	Size int64
}

// ObjectStore stores the files of a bucket. Implementations are strongly consistent and safe for
// concurrent use.
type ObjectStore interface {
	// List returns up to limit objects in folder and its subfolders, in name order, starting after
	// the name after. folder must be empty or end with a slash.
	List(ctx context.Context, folder, after string, limit int) ([]Object, error)
	// Get returns n bytes of o, starting at offset. It fails with ErrObjectChanged if o is not the
	// current version.
	Get(ctx context.Context, o Object, offset, n int64) ([]byte, error)
	// Put replaces the version o with data, or creates the object if o.ETag is empty. It fails with
	// ErrObjectChanged if the stored version differs.
	Put(ctx context.Context, o Object, data []byte) error
	// Delete removes an object, if it exists.
	Delete(ctx context.Context, name string) error
}
