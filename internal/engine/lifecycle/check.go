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

// This file detects that an operator has given the wrong archive or bucket, before anything is
// deleted. Comparing watermarks is not enough, because another installation's archive can contain a
// stream with the same name. Instead, the checks look for a record that is in both Redis and the
// archive, which proves that they belong to the same log.

// sampleSize is the number of records from Redis that are looked up in the archive.
const sampleSize = 100

// CheckArchive returns an error if the archive appears to belong to another installation. That is
// the case if its watermark is ahead of the watermark published in Redis, but it lacks all sampled
// records that it should contain. Records that expired or were erased are not held against the
// archive. CheckArchive changes nothing.
func (s Stream) CheckArchive(ctx context.Context) error {
	published, watermark, err := s.watermarks(ctx)
	if err != nil {
		return err
	}
	if !published.Less(watermark) {
		return nil
	}
	missing, err := s.unmatchedSample(ctx, published, watermark)
	if err != nil {
		return err
	}
	if len(missing) == 0 {
		return nil
	}
	f, err := s.Archive.Floor(ctx, s.name()) // read last, so that it includes concurrent removals
	if err != nil {
		return err
	}
	for _, r := range missing {
		removed, err := s.wasRemoved(ctx, f, r)
		if err != nil {
			return err
		}
		if !removed {
			return wrongArchiveError(watermark, r.ID)
		}
	}
	return nil
}

// checkSameLog is a stricter CheckArchive for manual trims. If Redis contains records at or below
// the archive's watermark, at least one sampled record must be in the archive.
func (s Stream) checkSameLog(ctx context.Context) error {
	published, watermark, err := s.watermarks(ctx)
	if err != nil {
		return err
	}
	if watermark.IsZero() {
		return nil
	}
	missing, err := s.unmatchedSample(ctx, published, watermark)
	if err != nil {
		return err
	}
	if len(missing) == 0 {
		return nil
	}
	return wrongArchiveError(watermark, missing[0].ID)
}

func wrongArchiveError(watermark, id evtid.ID) error {
	return fmt.Errorf("the archive ends at %s but lacks %s, which is in Redis, so the archive may belong to another deployment; "+
		"use the same archive as the stream's writer, or, if you already do, wait until the writer has archived another record", watermark, id)
}

// unmatchedSample samples the newest records in Redis at or below each of the two watermarks. It
// returns nil if the archive contains any of them, and otherwise the sample below the archive's
// watermark, newest first.
func (s Stream) unmatchedSample(ctx context.Context, published, watermark evtid.ID) ([]evtlog.Record, error) {
	newest, err := s.Redis.PageBefore(ctx, evtid.ID{}, watermark, sampleSize)
	if err != nil {
		return nil, err
	}
	if len(newest) == 0 {
		return nil, nil
	}
	found, err := s.archiveContainsAny(ctx, newest)
	if err != nil {
		return nil, err
	}
	if found {
		return nil, nil
	}
	if published.IsZero() || !published.Less(watermark) {
		return newest, nil
	}
	older, err := s.Redis.PageBefore(ctx, evtid.ID{}, published, sampleSize)
	if err != nil {
		return nil, err
	}
	found, err = s.archiveContainsAny(ctx, older)
	if err != nil {
		return nil, err
	}
	if found {
		return nil, nil
	}
	return newest, nil
}

// archiveContainsAny compares fields as well as IDs, because two installations can generate the
// same ID.
func (s Stream) archiveContainsAny(ctx context.Context, records []evtlog.Record) (bool, error) {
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

// wasRemoved reports whether r is missing from the archive because it expired, or was deleted or
// erased. An erased record is recognised by the key index still covering its ID although the key
// has no records left.
func (s Stream) wasRemoved(ctx context.Context, f archive.Floor, r evtlog.Record) (bool, error) {
	if !f.Deleted.Less(r.ID) {
		return true, nil
	}
	if r.Key() == "" || f.Dropped.Less(r.ID) {
		return false, nil
	}
	spans, err := s.Archive.Spans(ctx, s.name(), archive.Range{After: r.ID.Prev(), To: r.ID, AtLeast: r.ID, Key: r.Key()}, 1)
	if err != nil {
		return false, err
	}
	if len(spans) == 0 {
		return false, nil
	}
	for _, err := range tier.SkipGaps(ctx, s.Archive, s.name(), archive.Range{To: r.ID, AtLeast: r.ID, Key: r.Key()}) {
		return false, err
	}
	return true, nil
}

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
