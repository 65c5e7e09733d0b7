// Package tier contains the logic that all archive implementations share for records that are no
// longer in the archive: how an [archive.Floor] rises, and which part of a read or count can be
// served before it reaches deleted, lost or dropped records. A dropped record has moved to the
// bucket, the storage tier below the archive.
//
// The package also defines [BucketArchive], through which the runtime uses archive/history without
// importing it. As a result, only programs that open a bucket link the Parquet library.
package tier

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

// BucketArchive is implemented by history.Archive, which documents the methods.
type BucketArchive interface {
	UploadEvery() time.Duration
	Location() string
	Ping(ctx context.Context) error
	CheckStream(ctx context.Context, stream evtlog.StreamName) error
	Uploaded(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error)
	Upload(ctx context.Context, stream evtlog.StreamName) error
	Erase(ctx context.Context, stream evtlog.StreamName, through evtid.ID, keys ...string) (int, error)
	Usage(ctx context.Context, stream evtlog.StreamName) (archive.BucketUsage, error)
}

// KnownBucket wraps the archive that is passed to history.New, to declare that the configured bucket
// is the one that the archive has always used. A data directory knows this from its settings.
//
// Without the declaration, an erasure rejects an empty bucket as probably the wrong one, although an
// interrupted first upload also leaves the bucket empty.
type KnownBucket struct{ archive.Archive }

type bucketReadKey struct{}

// WatchBucketReads returns a context whose reads set used if they need the bucket, and are therefore expensive.
func WatchBucketReads(ctx context.Context, used *atomic.Bool) context.Context {
	return context.WithValue(ctx, bucketReadKey{}, used)
}

// NoteBucketRead sets the flag that was passed to [WatchBucketReads], if any.
func NoteBucketRead(ctx context.Context) {
	if used, ok := ctx.Value(bucketReadKey{}).(*atomic.Bool); ok {
		used.Store(true)
	}
}

type progressKey struct{}

// WithProgress returns a context that makes long bucket operations call report after each object.
func WithProgress(ctx context.Context, report func(step string)) context.Context {
	return context.WithValue(ctx, progressKey{}, report)
}

// Progress reports a finished step to the callback set by [WithProgress], if any.
func Progress(ctx context.Context, step string) {
	if report, ok := ctx.Value(progressKey{}).(func(string)); ok {
		report(step)
	}
}
