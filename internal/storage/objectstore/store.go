// Package objectstore keeps named objects in S3 (s3.go) or in a directory (dir.go). Each read and
// write names the version that it expects, so processes need no lock to share a store.
package objectstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
)

// ErrChanged is returned if an object does not have the expected version, or is gone. List it again.
var ErrChanged = errors.New("another process has changed the object")

// Object is one version of an object.
type Object struct {
	Name, ETag string
	Size       int64
}

// Store is strongly consistent, and safe for concurrent use.
type Store interface {
	// List returns the first objects below folder whose names are above after, in order. folder is
	// empty or ends with a slash.
	List(ctx context.Context, folder, after string, limit int) ([]Object, error)
	// Get returns n bytes of exactly that version.
	Get(ctx context.Context, o Object, offset, n int64) ([]byte, error)
	// Put replaces exactly that version. With an empty ETag the name must be free.
	Put(ctx context.Context, o Object, data []byte) error
	// Delete removes an object, if it exists.
	Delete(ctx context.Context, name string) error
}

// IsURL reports whether a location is a URL rather than a directory. It is true even for a malformed URL, which [Open] rejects.
func IsURL(location string) bool {
	return strings.Contains(location, "://") || strings.HasPrefix(location, "s3:")
}

// Open returns the store at an s3:// URL or in a directory, which it creates. It sends no request.
func Open(location string) (Store, error) {
	scheme, _, isURL := strings.Cut(location, "://")
	switch {
	case isURL && scheme == "s3":
		return openS3(location)
	case strings.HasPrefix(location, "s3:"): // as a directory, it would keep the records on this machine
		return nil, errors.New("a slash is missing; write s3://bucket/prefix")
	case isURL:
		return nil, fmt.Errorf("the scheme %q is unknown; write s3://bucket/prefix?endpoint=https://host, or a directory", scheme)
	case location == "":
		return nil, errors.New("it is empty; write s3://bucket/prefix, or a directory")
	}
	return openDir(location)
}

// Probe proves that the store accepts writes and deletions, and rejects a write whose condition is
// wrong. Some servers ignore conditions. There, two processes could overwrite each other's objects.
func Probe(ctx context.Context, s Store) (err error) {
	name := "probe-" + rand.Text()
	if err := s.Put(ctx, Object{Name: name}, []byte(name)); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Delete(ctx, name)) }()
	for condition, etag := range map[string]string{"If-None-Match": "", "If-Match": strings.Repeat("0", 32)} {
		err := s.Put(ctx, Object{Name: name, ETag: etag}, []byte(condition))
		if err == nil {
			return fmt.Errorf("the server ignores %s on a PUT; use one that has conditional writes", condition)
		}
		if !errors.Is(err, ErrChanged) {
			return err
		}
	}
	return nil
}
