package archiver

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// ArchiveError reports that a request to the archive failed or timed out. The archiver retries
// automatically. Until the archive recovers, appends continue and nothing is trimmed, so Redis uses
// more and more memory.
type ArchiveError struct {
	// Stream is the stream that the request was for.
	Stream evtlog.StreamName
	// Op is the operation that failed: "watermark", "floor", "append" or "read".
	Op string
	// Oldest is the ID of the oldest unarchived record. It is zero if all records are archived, or
	// if Redis was also unavailable.
	Oldest evtid.ID
	// Err is the error that the archive returned.
	Err error
}

// Age returns the age of the oldest unarchived record, or 0 if Oldest is zero.
func (e *ArchiveError) Age() time.Duration {
	if e.Oldest.IsZero() {
		return 0
	}
	return time.Since(e.Oldest.Time())
}

// Error implements error.
func (e *ArchiveError) Error() string {
	waiting := "no unarchived record is known"
	if !e.Oldest.IsZero() {
		waiting = fmt.Sprintf("the oldest unarchived record is %s old", e.Age().Round(time.Second))
	}
	return fmt.Sprintf("the archive of %s is unavailable, so trimming is suspended (%s): %s request failed: %v", e.Stream, waiting, e.Op, e.Err)
}

// Unwrap returns the cause.
func (e *ArchiveError) Unwrap() error { return e.Err }

// replyTimeout limits each request to the archive, so that an outage is reported within ten
// seconds.
const replyTimeout = 6 * time.Second

// timedArchive adds timeouts to an archive's methods, and wraps their failures in an *ArchiveError.
type timedArchive struct {
	archive.Archive
	log Log
}

// Append implements archive.Archive.
func (t timedArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (watermark evtid.ID, err error) {
	limited, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	watermark, err = t.Archive.Append(limited, stream, prev, records)
	if err != nil && !errors.Is(err, archive.ErrConflict) {
		err = t.wrapError(ctx, stream, "append", err)
	}
	return watermark, err
}

// Watermark implements archive.Archive.
func (t timedArchive) Watermark(ctx context.Context, stream evtlog.StreamName) (watermark evtid.ID, err error) {
	limited, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	watermark, err = t.Archive.Watermark(limited, stream)
	if err != nil {
		err = t.wrapError(ctx, stream, "watermark", err)
	}
	return watermark, err
}

// Floor implements archive.Archive.
func (t timedArchive) Floor(ctx context.Context, stream evtlog.StreamName) (f archive.Floor, err error) {
	limited, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	f, err = t.Archive.Floor(limited, stream)
	if err != nil {
		err = t.wrapError(ctx, stream, "floor", err)
	}
	return f, err
}

// readTimeout returns the timeout for reading r. A range that begins in the bucket is allowed more
// time, because reading its first record may download a whole object.
func (t timedArchive) readTimeout(ctx context.Context, stream evtlog.StreamName, r archive.Range) time.Duration {
	if _, ok := t.Archive.(tier.BucketArchive); ok {
		if f, _ := t.Floor(ctx, stream); evtid.Later(r.After, f.Deleted).Less(f.Dropped) {
			return 5 * time.Minute
		}
	}
	return replyTimeout
}

// Read implements archive.Archive.
func (t timedArchive) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		limited, cancel := context.WithTimeout(ctx, t.readTimeout(ctx, stream, r))
		defer cancel()
		for rec, err := range t.Archive.Read(limited, stream, r) {
			if err != nil && tier.AsGap(err) == nil {
				err = t.wrapError(ctx, stream, "read", err)
			}
			if !yield(rec, err) {
				return
			}
		}
	}
}

// wrapError wraps err in an *ArchiveError, and adds the oldest unarchived record if Redis is
// available.
func (t timedArchive) wrapError(ctx context.Context, stream evtlog.StreamName, op string, err error) error {
	e := &ArchiveError{Stream: stream, Op: op, Err: err}
	if published, err := t.log.PublishedWatermark(ctx); err == nil {
		if batch, err := t.log.ReadBatch(ctx, published, 1); err == nil && len(batch.Records) > 0 {
			e.Oldest = batch.Records[0].ID
		}
	}
	return e
}
