package upkeep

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
	"github.com/evtlog/evtlog/internal/bucket"
)

const (
	// checkTimeout is how long a start waits for an archive or a bucket that does not reply.
	checkTimeout = 3 * time.Second
	// checkPause is the time without checks after an outage, so that many streams do not wait one by one.
	checkPause = time.Minute
)

// BucketCheck finds, at the start of a program, that an archive lacks the bucket with its older
// records. The zero value is ready, and it is safe for concurrent use.
type BucketCheck struct {
	// outage is the time of the last check that got no reply.
	outage atomic.Pointer[time.Time]
}

// Run returns an error that wraps [evtlog.ErrUnreachable] if the archive has moved records or dead
// letters to a bucket, and has no bucket now, or one that ends before them, or another archive's.
// An outage of the archive or the bucket is no error: the components report it.
func (c *BucketCheck) Run(ctx context.Context, a archive.Archive, stream evtlog.StreamName) error {
	if at := c.outage.Load(); a == nil || at != nil && time.Since(*at) < checkPause {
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
		c.outage.Store(new(time.Now()))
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
	b, ok := a.(bucket.Archive)
	if !ok {
		return &evtlog.UnreachableError{Stream: stream, After: f.Deleted, To: needed,
			Reason: "they were moved to a bucket, and the archive has none now; give it that bucket, as archive.bucket or with history.New"}
	}
	if strings.Contains(b.Location(), "://") { // a directory always replies, however slow the machine is
		ctx = limited
	}
	last, err := b.Uploaded(ctx, stream)
	if err != nil || !last.Less(needed) {
		return err
	}
	return &evtlog.UnreachableError{Stream: stream, After: evtid.Later(f.Deleted, last), To: needed,
		Reason: fmt.Sprintf("they were moved to a bucket, and %s does not have them; give the right bucket, or fill this one with evtlog restore", b.Location())}
}

// newestInBucket returns the newest id that only the bucket has, or the zero ID.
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
