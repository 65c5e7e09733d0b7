package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// CheckArchive and checkSameLog distinguish the archive of a stream from that of another system, which
// can have a newer watermark under the same name.
// One record that both Redis and the archive have proves that they are one log.
// A record that only Redis has proves nothing: Redis may have lost it and got it back.

// sampleSize is the number of live records that are looked up below each watermark.
const sampleSize = 100

// CheckArchive returns an error if the archive is ahead of the published watermark, and has none of
// the newest live records that it covers, unless all of them have expired or were erased. It changes
// nothing. The error ends once an archiver has published the archive's watermark.
func (s Stream) CheckArchive(ctx context.Context) error {
	published, w, err := s.watermarks(ctx)
	if err != nil || !published.Less(w) {
		return err
	}
	missing, err := s.unmatched(ctx, published, w)
	if err != nil || len(missing) == 0 {
		return err
	}
	f, err := s.Archive.Floor(ctx, s.name()) // after the lookups, so that it covers a removal meanwhile
	if err != nil {
		return err
	}
	for _, r := range missing {
		removed, err := s.wasRemoved(ctx, f, r)
		if err != nil {
			return err
		}
		if !removed {
			return otherLog(w, r.ID)
		}
	}
	return nil
}

// checkSameLog is CheckArchive for a trim, which can wait for proof. So it accepts neither a
// published watermark nor removed records in place of a record that both have.
func (s Stream) checkSameLog(ctx context.Context) error {
	published, w, err := s.watermarks(ctx)
	if err != nil || w.IsZero() {
		return err
	}
	missing, err := s.unmatched(ctx, published, w)
	if err != nil || len(missing) == 0 {
		return err
	}
	return otherLog(w, missing[0].ID)
}

func otherLog(w, id evtid.ID) error {
	return fmt.Errorf("the archive ends at %s but lacks %s, which Redis has, so it may be that of another system; "+
		"give the archive of the stream's writer, or if this is the one, let the writer archive a record first", w, id)
}

// unmatched returns the newest live records at or below w, newest first. It returns none if the archive
// has one of them, or one of the newest at or below published.
func (s Stream) unmatched(ctx context.Context, published, w evtid.ID) ([]evtlog.Record, error) {
	newest, err := s.Redis.PageBefore(ctx, evtid.ID{}, w, sampleSize)
	if err != nil || len(newest) == 0 {
		return nil, err
	}
	found, err := s.hasAny(ctx, newest)
	if err != nil || found {
		return nil, err
	}
	if published.IsZero() || !published.Less(w) {
		return newest, nil
	}
	older, err := s.Redis.PageBefore(ctx, evtid.ID{}, published, sampleSize)
	if err != nil {
		return nil, err
	}
	found, err = s.hasAny(ctx, older)
	if err != nil || found {
		return nil, err
	}
	return newest, nil
}

// hasAny reports whether the archive has one of the records. It compares their fields, because two
// systems can make the same id.
func (s Stream) hasAny(ctx context.Context, records []evtlog.Record) (bool, error) {
	for _, live := range records {
		only := archive.Range{After: live.ID.Prev(), To: live.ID, AtLeast: live.ID}
		for archived, err := range tier.SkipGaps(ctx, s.Archive, s.name(), only) {
			if err != nil {
				return false, err
			}
			if slices.Equal(archived.Fields, live.Fields) {
				return true, nil
			}
		}
	}
	return false, nil
}

// wasRemoved reports whether the archive lacks r because of an expiry, a deletion or an erasure. An
// erasure moves all records to the bucket, and leaves the spans of the key, but none of its records.
func (s Stream) wasRemoved(ctx context.Context, f archive.Floor, r evtlog.Record) (bool, error) {
	if !f.Deleted.Less(r.ID) {
		return true, nil
	}
	if r.Key() == "" || f.Dropped.Less(r.ID) {
		return false, nil
	}
	spans, err := s.Archive.Spans(ctx, s.name(), archive.Range{After: r.ID.Prev(), To: r.ID, AtLeast: r.ID, Key: r.Key()}, 1)
	if err != nil || len(spans) == 0 {
		return false, err
	}
	for _, err := range tier.SkipGaps(ctx, s.Archive, s.name(), archive.Range{To: r.ID, AtLeast: r.ID, Key: r.Key()}) {
		return false, err
	}
	return true, nil
}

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
	b, ok := a.(tier.BucketArchive)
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
