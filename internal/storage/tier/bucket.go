// Package tier is what the runtime knows of archive/history. Through it, only a program that
// opens a bucket links Parquet and S3.
package tier

import (
	"context"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

// BucketArchive is an archive with a bucket below it. history.Archive documents the methods.
type BucketArchive interface {
	UploadEvery() time.Duration
	Location() string
	Ping(ctx context.Context) error
	Uploaded(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error)
	Upload(ctx context.Context, stream evtlog.StreamName) error
	Erase(ctx context.Context, stream evtlog.StreamName, keys ...string) (int, error)
	Usage(ctx context.Context, stream evtlog.StreamName) (archive.BucketUsage, error)
}

// KnownBucket wraps the archive that is passed to history.New, to declare that the configured bucket
// is the one that the archive has always used. A data directory knows this from its settings.
//
// Without the declaration, an erasure rejects an empty bucket as probably the wrong one, although an
// interrupted first upload also leaves the bucket empty.
type KnownBucket struct{ archive.Archive }

type progressKey struct{}

// WithProgress returns a context under which long operations call report after each object.
func WithProgress(ctx context.Context, report func(step string)) context.Context {
	return context.WithValue(ctx, progressKey{}, report)
}

// Progress reports a finished step to the function of [WithProgress], if there is one.
func Progress(ctx context.Context, step string) {
	if report, ok := ctx.Value(progressKey{}).(func(string)); ok {
		report(step)
	}
}
