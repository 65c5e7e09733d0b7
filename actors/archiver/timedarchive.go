package archiver

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/bucket"
	"github.com/evtlog/evtlog/internal/floor"
)

// replyTimeout limits the time for a reply of the archive, so that an outage is reported
// within ten seconds.
const replyTimeout = 6 * time.Second

// timedArchive is an archive that replies in time, or fails with an *ArchiveError.
type timedArchive struct {
	archive.Archive
	log Log
}

// Append implements archive.Archive.
func (t timedArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (w evtid.ID, err error) {
	limited, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	if w, err = t.Archive.Append(limited, stream, prev, records); err != nil && !errors.Is(err, archive.ErrConflict) {
		err = t.away(ctx, stream, "append", err)
	}
	return w, err
}

// Watermark implements archive.Archive.
func (t timedArchive) Watermark(ctx context.Context, stream evtlog.StreamName) (w evtid.ID, err error) {
	limited, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	if w, err = t.Archive.Watermark(limited, stream); err != nil {
		err = t.away(ctx, stream, "watermark", err)
	}
	return w, err
}

// Floor implements archive.Archive.
func (t timedArchive) Floor(ctx context.Context, stream evtlog.StreamName) (f archive.Floor, err error) {
	limited, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	if f, err = t.Archive.Floor(limited, stream); err != nil {
		err = t.away(ctx, stream, "floor", err)
	}
	return f, err
}

// readTimeout is longer for a range in a bucket, whose first record may need a whole object.
func (t timedArchive) readTimeout(ctx context.Context, stream evtlog.StreamName, r archive.Range) time.Duration {
	if _, ok := t.Archive.(bucket.Archive); ok {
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
			if err != nil && floor.Gap(err) == nil {
				err = t.away(ctx, stream, "read", err)
			}
			if !yield(rec, err) {
				return
			}
		}
	}
}

// away returns the error of an archive that does not reply, with the oldest record that only
// Redis has.
func (t timedArchive) away(ctx context.Context, stream evtlog.StreamName, op string, err error) error {
	e := &ArchiveError{Stream: stream, Op: op, Err: err}
	if published, err := t.log.PublishedWatermark(ctx); err == nil {
		if run, err := t.log.ReadRun(ctx, published, 1); err == nil && len(run.Records) > 0 {
			e.Oldest = run.Records[0].ID
		}
	}
	return e
}
