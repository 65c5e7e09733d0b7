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
	// Bucket is a directory, or a URL: s3://bucket/prefix?endpoint=https://host&region=eu-west-1.
	// Prefix, endpoint and region are optional; AWS_ENDPOINT_URL and AWS_REGION are their defaults.
	// Credentials come from the environment, the AWS profile, a web identity, the container or the
	// instance. The server must have conditional writes. Give each archive a prefix of its own.
	Bucket string
	// UploadEvery is the time between two uploads of a stream. Zero means 10 minutes. The runtime
	// uploads the first records of a new stream at once.
	UploadEvery time.Duration
	// Local is the age at which uploaded records leave the archive. Zero means 24 hours.
	Local time.Duration
}

const (
	// segmentBytes is the memory of the records at which a segment is closed.
	segmentBytes = 32 << 20
	// parallelStreams is the largest number of streams whose segments are written at the same time. The process
	// needs memoryPerUpload for each of them, because encoding copies a segment several times.
	parallelStreams = 4
	memoryPerUpload = 512 << 20
	// maxRaces is how often an operation begins again because another process was faster.
	maxRaces = 50
	// These limit the memory of all readers together: the records of about 20 stripes, the footers
	// of about 2,000 full segments, and the row groups that are being decoded.
	stripeCacheBytes = 128 << 20
	footerCacheBytes = 24 << 20
	decodingBytes    = 32 << 20
	// These divide the memory of the process. Below 2 GiB, the results replace segmentBytes and stripeCacheBytes.
	segmentShare     = 64
	stripeCacheShare = 16
)

// local is the archive above the bucket.
type local = archive.Archive

// Archive is an [archive.Archive] that also reads the records in its bucket. Appends never wait for
// the bucket. It is safe for concurrent use.
type Archive struct {
	local
	cfg          Config
	store        objectstore.Store
	segmentBytes int
	// isKnownBucket is true if New received a [tier.KnownBucket].
	isKnownBucket bool
	// writing has an element for each stream whose segments are being written.
	writing chan struct{}
	probed  atomic.Bool
	// The caches are keyed by the version of an object, and each read lists the objects. So an erasure or
	// expiry by any process reaches them.
	footers *cache[objectstore.Object, *segment.File]
	stripes *cache[stripeKey, []evtlog.Record]
	// decoding counts the bytes that readers are decoding.
	decoding *semaphore.Weighted
	// uploads has the uploadState of each stream, and usages its last timedUsage.
	uploads, usages sync.Map
	// chosen has the streams whose owner this process has chosen, at their first upload.
	chosen sync.Map
}

var _ tier.BucketArchive = (*Archive)(nil)

// New puts a bucket below a file or the client of a cluster, which the caller still closes. It
// sends no request, so it succeeds while the bucket is away; see [Archive.Check].
func New(a archive.Archive, cfg Config) (*Archive, error) {
	if cfg.UploadEvery < 0 || cfg.Local < 0 {
		return nil, fmt.Errorf("history: UploadEvery is %s and Local is %s; neither may be negative", cfg.UploadEvery, cfg.Local)
	}
	store, err := objectstore.Open(cfg.Bucket)
	if err != nil {
		return nil, fmt.Errorf("history: Bucket: %w", err)
	}
	cfg.UploadEvery = cmp.Or(cfg.UploadEvery, 10*time.Minute)
	cfg.Local = cmp.Or(cfg.Local, 24*time.Hour)
	memory := sysmem.Limit()
	uploads := min(max(memory/memoryPerUpload, 1), parallelStreams)
	known, isKnownBucket := a.(tier.KnownBucket)
	if isKnownBucket {
		a = known.Archive
	}
	return &Archive{
		local:         a,
		cfg:           cfg,
		store:         store,
		segmentBytes:  int(min(segmentBytes, memory/segmentShare)),
		isKnownBucket: isKnownBucket,
		writing:       make(chan struct{}, uploads),
		footers:       newCache[objectstore.Object, *segment.File](footerCacheBytes),
		stripes:       newCache[stripeKey, []evtlog.Record](int(min(stripeCacheBytes, memory/stripeCacheShare))),
		decoding:      semaphore.NewWeighted(decodingBytes),
	}, nil
}

// UploadEvery returns the time between two calls of [Archive.Upload] by the runtime.
func (a *Archive) UploadEvery() time.Duration { return a.cfg.UploadEvery }

// Location returns [Config.Bucket].
func (a *Archive) Location() string { return a.cfg.Bucket }

// Check writes and deletes a small object, to prove that the credentials work and that the server
// has conditional writes. The first upload makes the same check.
func (a *Archive) Check(ctx context.Context) error { return a.wrap(objectstore.Probe(ctx, a.store)) }

func (a *Archive) wrap(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("history: bucket %s: %w", redact.URLs(a.cfg.Bucket), err)
}

// withFloor calls f with the stream's floor. It calls f again if another process may have caused
// its error, by changing an object or raising the floor.
func (a *Archive) withFloor(ctx context.Context, stream evtlog.StreamName, f func(archive.Floor) error) (failure error) {
	var before archive.Floor
	for range maxRaces {
		now, err := a.Floor(ctx, stream)
		if err != nil && failure != nil {
			return failure
		}
		if err != nil {
			return err
		}
		sameFloor := now.Deleted == before.Deleted && now.Dropped == before.Dropped && now.Owner == before.Owner
		if failure != nil && sameFloor && !errors.Is(failure, objectstore.ErrChanged) {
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

// Ping lists one object of the bucket. It returns an error if the bucket is away, absent or denied. It does
// not use the archive above the bucket.
func (a *Archive) Ping(ctx context.Context) error {
	_, err := a.store.List(ctx, "", "", 1)
	return a.wrap(err)
}

// Ids do not show which archive has written a segment: two archives can have the same id, and one whose records have
// expired has passed through every older id. So each segment repeats its [archive.Floor.Owner].

// chooseOwner stores a random owner before the first upload. Another process may be faster, so it
// returns the error that makes withFloor read the floor again.
func (a *Archive) chooseOwner(ctx context.Context, stream evtlog.StreamName) error {
	a.chosen.Store(stream, true)
	if err := a.Drop(ctx, stream, archive.Floor{Owner: rand.Uint64()}); err != nil {
		return err
	}
	return objectstore.ErrChanged
}

// checkOwner returns an error if another archive has written a segment.
func checkOwner(s opened, f archive.Floor) error {
	if s.Owner == f.Owner {
		return nil
	}
	next := "connect the right bucket, or choose another prefix; to replace that archive, restore into an empty one"
	if f.Owner == 0 {
		next = "choose another prefix; only if that archive is lost and this one replaces it, run evtlog restore"
	}
	return &foreignError{name: s.Name, next: next}
}

// foreignError names a segment of another archive, and the next step.
type foreignError struct{ name, next string }

func (e *foreignError) Error() string { return e.name + " is another archive's; " + e.next }

func (e *foreignError) Unwrap() error { return evtlog.ErrUnreachable }
