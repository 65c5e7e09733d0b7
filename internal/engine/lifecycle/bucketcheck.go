package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

const (
	// checkTimeout is how long opening a stream waits for an unresponsive archive or bucket.
	checkTimeout = 3 * time.Second
	// skipAfterOutage is how long checks are skipped after a failure, so that opening many streams
	// does not incur the timeout once for each stream.
	skipAfterOutage = time.Minute
)

// BucketCheck verifies, when a stream is opened, that the archive is connected to the bucket that
// holds its older records. The zero value is ready to use, and is safe for concurrent use.
type BucketCheck struct {
	lastOutage atomic.Pointer[time.Time]
}

// Run returns an error wrapping [evtlog.ErrUnreachable] if records or dead letters were moved to a
// bucket, but that bucket is not configured, is incomplete, or belongs to another archive. Run
// returns nil if the archive or bucket is merely unavailable, because the stream's actors report
// outages.
func (c *BucketCheck) Run(ctx context.Context, a archive.Archive, stream evtlog.StreamName) error {
	if a == nil {
		return nil
	}
	if at := c.lastOutage.Load(); at != nil && time.Since(*at) < skipAfterOutage {
		return nil
	}
	err := checkBucket(ctx, a, stream)
	if err == nil {
		err = checkBucket(ctx, a, stream.Dead())
	}
	if err == nil || errors.Is(err, evtlog.ErrUnreachable) {
		return err
	}
	if ctx.Err() == nil {
		c.lastOutage.Store(new(time.Now()))
	}
	return nil
}

func checkBucket(ctx context.Context, a archive.Archive, stream evtlog.StreamName) error {
	limited, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	f, err := a.Floor(limited, stream)
	if err != nil {
		return err
	}
	needed := newestInBucket(f)
	if needed.IsZero() {
		return nil
	}
	b, ok := a.(tier.BucketArchive)
	if !ok {
		return &evtlog.UnreachableError{Stream: stream, After: f.Deleted, To: needed,
			Reason: "they were moved to a bucket, but no bucket is configured; set archive.bucket, or use history.New"}
	}
	if strings.Contains(b.Location(), "://") { // a local directory needs no timeout
		ctx = limited
	}
	last, err := b.Uploaded(ctx, stream)
	if err != nil {
		return err
	}
	if !last.Less(needed) {
		return nil
	}
	return &evtlog.UnreachableError{Stream: stream, After: evtid.Later(f.Deleted, last), To: needed,
		Reason: fmt.Sprintf("they were moved to a bucket, but %s does not contain them; configure the correct bucket, or fill this bucket with evtlog restore", b.Location())}
}

// newestInBucket returns the newest ID that is stored only in the bucket, or the zero ID.
func newestInBucket(f archive.Floor) evtid.ID {
	id := f.Dropped
	for i := len(f.Lost) - 1; i >= 0; i-- {
		if gap := f.Lost[i]; !id.Less(gap.First) && !gap.Last.Less(id) {
			id = gap.First.Prev()
		}
	}
	if !f.Deleted.Less(id) {
		return evtid.ID{}
	}
	return id
}
