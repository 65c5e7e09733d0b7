// Package objectstore opens the location of a bucket, and implements [archive.ObjectStore] for a directory.
// Reads and writes are conditional on the object's version (its ETag), so several processes can
// share a store without further coordination.
package objectstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"

	"github.com/evtlog/evtlog/archive"
)

var errNoS3 = errors.New(`the bucket is in S3, but this program has not enabled S3; import github.com/evtlog/evtlog/archive/s3, ` +
	`and add "S3: s3.Open" to the configuration that you pass to embedded.Start or history.New`)

// IsURL reports whether a location is a URL rather than a directory. It is true even for a malformed URL, which [Open] rejects.
func IsURL(location string) bool {
	return strings.Contains(location, "://") || strings.HasPrefix(location, "s3:")
}

// Open returns the store at location, which is an s3:// URL or a directory path. It creates a
// missing directory, but does not contact S3. openS3 is nil if the program has not enabled S3.
func Open(location string, openS3 archive.S3Opener) (archive.ObjectStore, error) {
	scheme, _, isURL := strings.Cut(location, "://")
	switch {
	case isURL && scheme == "s3":
		if openS3 == nil {
			return nil, errNoS3
		}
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
func Probe(ctx context.Context, s archive.ObjectStore) (err error) {
	name := "probe-" + rand.Text()
	if err := s.Put(ctx, archive.Object{Name: name}, []byte(name)); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Delete(ctx, name)) }()
	for condition, etag := range map[string]string{"If-None-Match": "", "If-Match": strings.Repeat("0", 32)} {
		err := s.Put(ctx, archive.Object{Name: name, ETag: etag}, []byte(condition))
		if err == nil {
			return fmt.Errorf("the object store ignores %s on PUT requests; use an object store that supports conditional writes", condition)
		}
		if !errors.Is(err, archive.ErrObjectChanged) {
			return err
		}
	}
	return nil
}
