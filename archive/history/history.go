package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/codec/redact"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/sysmem"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Config configures an [Archive]. Bucket must be set.
type Config struct {
	// Bucket is where the Parquet files are stored: either a directory path, or a URL such as
	// s3://bucket/prefix?endpoint=https://host&region=eu-west-1. The prefix is optional, but
	// archives must not share a prefix. The endpoint and region default to AWS_ENDPOINT_URL and
	// AWS_REGION.
	//
	// Credentials come from the environment, the AWS profile, a web identity, or the container's or
	// instance's role. The S3 server must support conditional writes.
	Bucket string
	// S3 is required if Bucket is an s3:// URL. Set it to [github.com/evtlog/evtlog/archive/s3.Open].
	S3 archive.S3Opener
	// UploadEvery is the interval at which the runtime uploads each stream. Zero means 10 minutes.
	// The first records of a new stream are uploaded immediately.
	UploadEvery time.Duration
	// Local is how long records stay in the underlying archive, measured from the time in their
	// IDs. Older records are dropped once they have been uploaded, and are then read from the
	// bucket. Zero means 24 hours.
	Local time.Duration
}

const (
	// segmentBytes is the decoded size at which a segment is full.
	segmentBytes = 32 << 20
	// maxConcurrentUploads limits how many streams are uploaded concurrently. Each upload is
	// budgeted memoryPerUpload bytes, because encoding copies a segment several times.
	maxConcurrentUploads = 4
	memoryPerUpload      = 512 << 20
	// maxAttempts limits how often an operation is tried when it conflicts with other processes.
	maxAttempts = 50
	// Memory limits shared by all readers. They fit about 20 decoded stripes, the footers of about
	// 2,000 full segments, and the row groups that are being decoded.
	stripeCacheBytes = 128 << 20
	footerCacheBytes = 24 << 20
	decodingBytes    = 32 << 20
	// A segment and the stripe cache may use at most 1/64 and 1/16 of the process's memory. These
	// limits take effect below 2 GiB.
	segmentShare     = 64
	stripeCacheShare = 16
)

// local lets Archive embed the underlying archive without exporting a field.
type local = archive.Archive

// Archive is an [archive.Archive] that combines an underlying archive, for recent records, with a
// bucket of Parquet files, for older records. Appends go to the underlying archive and never wait
// for the bucket. An Archive is safe for concurrent use.
type Archive struct {
	local
	cfg          Config
	store        archive.ObjectStore
	segmentBytes int
	// isKnownBucket is true if New received a [tier.KnownBucket].
	isKnownBucket bool
	// uploadSlots is a semaphore that limits concurrent uploads.
	uploadSlots chan struct{}
	// probePassed is true once the store is known to support conditional writes.
	probePassed atomic.Bool
	// The caches need no invalidation, even if another process erases or expires records, because
	// they are keyed by object version and every read lists the current versions.
	footers *cache[archive.Object, *segment.File]
	stripes *cache[stripeKey, []evtlog.Record]
	// decodingBudget limits the number of bytes that readers decode concurrently.
	decodingBudget *semaphore.Weighted
	// uploads and usages map a stream name to its uploadState and its cachedUsage.
	uploads, usages sync.Map
	// ownersChosen is the set of streams for which this process has called chooseOwner.
	ownersChosen sync.Map
}

var _ tier.BucketArchive = (*Archive)(nil)

// New returns an Archive that extends a, which is an archive file or a Raft client, with the bucket
// in cfg. The caller remains responsible for closing a.
//
// New creates a bucket directory if necessary, but does not contact S3, so it succeeds even if S3
// is unavailable. Call [Archive.Check] to test the bucket.
func New(a archive.Archive, cfg Config) (*Archive, error) {
	if cfg.UploadEvery < 0 || cfg.Local < 0 {
		return nil, fmt.Errorf("invalid history configuration: UploadEvery (%s) and Local (%s) must not be negative", cfg.UploadEvery, cfg.Local)
	}
	store, err := objectstore.Open(cfg.Bucket, cfg.S3)
	if err != nil {
		return nil, fmt.Errorf("invalid bucket: %w", err)
	}
	cfg.UploadEvery = cmp.Or(cfg.UploadEvery, 10*time.Minute)
	cfg.Local = cmp.Or(cfg.Local, 24*time.Hour)
	memory := sysmem.Limit()
	uploads := min(max(memory/memoryPerUpload, 1), maxConcurrentUploads)
	known, isKnownBucket := a.(tier.KnownBucket)
	if isKnownBucket {
		a = known.Archive
	}
	return &Archive{
		local:          a,
		cfg:            cfg,
		store:          store,
		segmentBytes:   int(min(segmentBytes, memory/segmentShare)),
		isKnownBucket:  isKnownBucket,
		uploadSlots:    make(chan struct{}, uploads),
		footers:        newCache[archive.Object, *segment.File](footerCacheBytes),
		stripes:        newCache[stripeKey, []evtlog.Record](int(min(stripeCacheBytes, memory/stripeCacheShare))),
		decodingBudget: semaphore.NewWeighted(decodingBytes),
	}, nil
}

// UploadEvery returns the interval at which the runtime calls [Archive.Upload]:
// [Config.UploadEvery], or its default.
func (a *Archive) UploadEvery() time.Duration { return a.cfg.UploadEvery }

// Location returns the bucket's URL or directory path, as given in [Config.Bucket].
func (a *Archive) Location() string { return a.cfg.Bucket }

// Check verifies that the credentials work and that the bucket supports conditional writes, by
// writing and deleting a small object. The first upload performs the same check automatically.
func (a *Archive) Check(ctx context.Context) error { return a.wrap(objectstore.Probe(ctx, a.store)) }

func (a *Archive) wrap(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("bucket %s: %w", redact.URLs(a.cfg.Bucket), err)
}

// withFloor calls f with the stream's current floor. If f fails and a concurrent change to an
// object or to the floor may be the cause, withFloor reloads the floor and retries.
func (a *Archive) withFloor(ctx context.Context, stream evtlog.StreamName, f func(archive.Floor) error) (failure error) {
	var before archive.Floor
	for range maxAttempts {
		now, err := a.Floor(ctx, stream)
		if err != nil && failure != nil {
			return failure
		}
		if err != nil {
			return err
		}
		sameFloor := now.Deleted == before.Deleted && now.Dropped == before.Dropped && now.Owner == before.Owner
		if failure != nil && sameFloor && !errors.Is(failure, archive.ErrObjectChanged) {
			return failure
		}
		before = now
		failure = f(now)
		if failure == nil {
			return nil
		}
	}
	return failure
}

// Unwrap returns the archive that was passed to [New].
func (a *Archive) Unwrap() archive.Archive { return a.local }

// Ping checks that the bucket is readable by listing one object. It returns an error if the bucket
// is unavailable, does not exist or denies access. Ping does not check the underlying archive.
func (a *Archive) Ping(ctx context.Context) error {
	_, err := a.store.List(ctx, "", "", 1)
	return a.wrap(err)
}

// chooseOwner stores a random [archive.Floor.Owner] before a stream's first upload. Another process
// may have stored an owner first, so on success chooseOwner returns ErrChanged to make withFloor
// reload the floor.
func (a *Archive) chooseOwner(ctx context.Context, stream evtlog.StreamName) error {
	a.ownersChosen.Store(stream, true)
	if err := a.Drop(ctx, stream, archive.Floor{Owner: rand.Uint64()}); err != nil {
		return err
	}
	return archive.ErrObjectChanged
}

// checkOwner returns an error if the segment was written by another archive. Record IDs cannot
// reveal this, because two archives can contain the same ID, and an archive cannot check IDs that
// have expired.
func checkOwner(s openSegment, f archive.Floor) error {
	if s.Owner == f.Owner {
		return nil
	}
	remedy := "use the correct bucket or another prefix (to replace the other archive, restore into an empty archive)"
	if f.Owner == 0 {
		remedy = `use another prefix (only if the other archive is lost and this one replaces it, run "evtlog restore")`
	}
	return &wrongOwnerError{name: s.Name, remedy: remedy}
}

// wrongOwnerError reports a segment that belongs to another archive.
type wrongOwnerError struct{ name, remedy string }

func (e *wrongOwnerError) Error() string {
	return "object " + e.name + " belongs to a different archive; " + e.remedy
}

func (e *wrongOwnerError) Unwrap() error { return evtlog.ErrUnreachable }
