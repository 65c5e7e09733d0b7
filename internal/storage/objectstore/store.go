// Package objectstore stores named objects in S3 or in a directory, for package archive/history.
// Reads and writes are conditional on the object's version (its ETag), so several processes can
// share a store without further coordination.
package objectstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
)

// ErrChanged is returned if an object was created, replaced or deleted since the caller listed it.
// List the object again and retry.
var ErrChanged = errors.New("another process has changed the object")

// Object identifies one version of a stored object.
type Object struct {
	Name, ETag string
	Size       int64
}

// A Store is a collection of objects. Implementations are strongly consistent and safe for
// concurrent use.
type Store interface {
	// List returns up to limit objects in folder and its subfolders, in name order, starting after
	// the name after. folder must be empty or end with a slash.
	List(ctx context.Context, folder, after string, limit int) ([]Object, error)
	// Get returns n bytes of o, starting at offset. It fails with ErrChanged if o is not the
	// current version.
	Get(ctx context.Context, o Object, offset, n int64) ([]byte, error)
	// Put replaces the version o with data, or creates the object if o.ETag is empty. It fails with
	// ErrChanged if the stored version differs.
	Put(ctx context.Context, o Object, data []byte) error
	// Delete removes an object, if it exists.
	Delete(ctx context.Context, name string) error
}

// IsURL reports whether a location is a URL rather than a directory. It is true even for a malformed URL, which [Open] rejects.
func IsURL(location string) bool {
	return strings.Contains(location, "://") || strings.HasPrefix(location, "s3:")
}

// Open returns the store at location, which is an s3:// URL or a directory path. It creates a
// missing directory, but does not contact S3.
func Open(location string) (Store, error) {
	scheme, _, isURL := strings.Cut(location, "://")
	switch {
	case isURL && scheme == "s3":
		return openS3(location)
	case strings.HasPrefix(location, "s3:"): // as a directory, it would keep the records on this machine
		return nil, errors.New("the S3 URL is missing a slash; use s3://bucket/prefix")
	case isURL:
		return nil, fmt.Errorf("unsupported scheme %q; use s3://bucket/prefix?endpoint=https://host or a directory", scheme)
	case location == "":
		return nil, errors.New("a location is required; use s3://bucket/prefix or a directory")
	}
	return openDir(location)
}

// Probe verifies that the store accepts writes and deletions, and enforces conditional writes. Some
// S3 servers ignore the conditions, which would let two processes overwrite each other's objects.
func Probe(ctx context.Context, s Store) (err error) {
	name := "probe-" + rand.Text()
	if err := s.Put(ctx, Object{Name: name}, []byte(name)); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Delete(ctx, name)) }()
	for condition, etag := range map[string]string{"If-None-Match": "", "If-Match": strings.Repeat("0", 32)} {
		err := s.Put(ctx, Object{Name: name, ETag: etag}, []byte(condition))
		if err == nil {
			return fmt.Errorf("the object store ignores %s on PUT requests; use an object store that supports conditional writes", condition)
		}
		if !errors.Is(err, ErrChanged) {
			return err
		}
	}
	return nil
}
