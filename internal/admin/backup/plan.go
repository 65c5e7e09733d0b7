package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

var (
	// ErrBucketNeeded is wrapped if records are in a bucket, and a copy was not given that bucket.
	ErrBucketNeeded = errors.New("a bucket is needed")
	// ErrOtherData is wrapped if the target has records or groups that the source does not continue.
	ErrOtherData = errors.New("the target has other data")
)

// streamCopy is the checked plan for the copy of one stream, or of one dead stream.
type streamCopy struct {
	dst, src Store
	stream   evtlog.StreamName
	// source and target are the bounds before the copy.
	source, target bounds
	// present are the segments of the target's bucket, and missing those that it gets from the source's.
	present, missing []listedSegment
	// deleted is true if the target's bucket has deleted the newest record that was compared.
	deleted bool
}

// planStream reads both sides and writes nothing. It fails unless the target can get every record.
func planStream(ctx context.Context, dst, src Store, stream evtlog.StreamName) (*streamCopy, error) {
	c := &streamCopy{dst: dst, src: src, stream: stream}
	var err error
	// Before the listing of the bucket, so that the listing has all records below this floor.
	c.source, err = src.bounds(ctx, stream)
	if err != nil || c.source.watermark.IsZero() {
		return c, err
	}
	c.target, err = dst.bounds(ctx, stream)
	if err != nil {
		return nil, err
	}
	if err := c.planObjects(ctx); err != nil {
		return nil, err
	}
	if err := c.compareWithArchive(ctx); err != nil {
		return nil, err
	}
	return c, c.compareWithBucket(ctx)
}

// planObjects finds the segments that the target's bucket lacks.
func (c *streamCopy) planObjects(ctx context.Context) error {
	if c.dst.Bucket == "" {
		if c.source.NeedsBucket() {
			return fmt.Errorf("%w: the records up to %s are in a bucket, and the target has none", ErrBucketNeeded, c.source.Dropped)
		}
		return nil
	}
	offered, err := c.src.segments(ctx, c.stream)
	if err != nil {
		return err
	}
	c.present, err = c.dst.segments(ctx, c.stream)
	if err != nil {
		return err
	}
	now, err := c.src.bounds(ctx, c.stream) // an upload may have chosen the owner, and an expiry deleted objects
	if err != nil {
		return err
	}
	c.source.Owner, c.source.Deleted = now.Owner, now.Deleted
	c.source.watermark = evtid.Later(c.source.watermark, now.Deleted)
	for _, s := range offered {
		if s.Owner != c.source.Owner {
			return fmt.Errorf("%w: %s in the bucket %s is another archive's", ErrBucketNeeded, s.Name, c.src.Bucket)
		}
	}
	c.missing = missingSegments(offered, c.present, c.source.Deleted)
	return c.checkSegments(slices.Concat(c.present, c.missing))
}

// missingSegments returns the offered segments that are not present, and have not expired on either side.
func missingSegments(offered, present []listedSegment, deleted evtid.ID) (missing []listedSegment) {
	deleted = deletedThrough(present, deleted)
	names := map[string]bool{}
	for _, s := range present {
		names[s.Name] = true
	}
	for i, s := range offered {
		newest := i == len(offered)-1 && len(present) == 0 // it notes where an empty stream ends
		if !names[s.Name] && (deleted.Less(s.Last) || newest) {
			missing = append(missing, s)
		}
	}
	return missing
}

func deletedThrough(segments []listedSegment, deleted evtid.ID) evtid.ID {
	for _, s := range segments {
		deleted = evtid.Later(deleted, s.Deleted)
	}
	return deleted
}

// checkSegments returns an error unless the segments are one archive's, follow each other, and have
// all records that the source or the target has dropped.
func (c *streamCopy) checkSegments(segments []listedSegment) error {
	slices.SortFunc(segments, func(a, b listedSegment) int { return a.Prev.Compare(b.Prev) })
	deleted := deletedThrough(segments, evtid.Later(c.source.Deleted, c.target.Deleted))
	var covered evtid.ID
	for _, s := range segments {
		if differ(s.Owner, c.source.Owner) || differ(s.Owner, c.target.Owner) || s.Prev.Less(covered) {
			return fmt.Errorf("%w: the bucket %s has objects of another archive", ErrOtherData, c.dst.Bucket)
		}
		if err := c.checkHole(evtid.Later(covered, deleted), s.Prev); err != nil {
			return err
		}
		covered = s.Last
	}
	return c.checkHole(evtid.Later(covered, deleted), evtid.Later(c.source.Dropped, c.target.Dropped))
}

// differ reports whether two owners are known to be different archives.
func differ(a, b uint64) bool { return a != 0 && b != 0 && a != b }

// checkHole returns an error if ids with after < id <= to exist, and are not a stored gap.
func (c *streamCopy) checkHole(after, to evtid.ID) error {
	hole := archive.Range{After: after, To: to}
	if !after.Less(to) || tier.Covers(c.source.Lost, hole) || tier.Covers(c.target.Lost, hole) {
		return nil
	}
	if slices.ContainsFunc(c.present, func(s listedSegment) bool { return s.Last == after }) && len(c.missing) > 0 {
		return fmt.Errorf("%w: the bucket %s is an older copy, which ends at %s", ErrOtherData, c.dst.Bucket, after)
	}
	return fmt.Errorf("%w: records up to %s were moved to a bucket, and no bucket that was given has them all", ErrBucketNeeded, to)
}

// compareWithArchive returns an error unless one archive continues the other.
func (c *streamCopy) compareWithArchive(ctx context.Context) error {
	if differ(c.source.Owner, c.target.Owner) {
		return fmt.Errorf("%w: it is a copy of another archive", ErrOtherData)
	}
	if !c.target.isEmpty() && c.target.Deleted.Less(c.source.Deleted) {
		return fmt.Errorf("%w: it has records up to %s, which the source has deleted", ErrOtherData, c.source.Deleted)
	}
	shared := evtid.Earlier(c.source.watermark, c.target.watermark)
	if shared.IsZero() {
		return nil
	}
	theirs, err := c.dst.newest(ctx, c.stream, shared)
	if errors.Is(err, evtlog.ErrUnreachable) && c.target.Owner == c.source.Owner {
		return nil // the bucket is yet to be copied
	}
	if errors.Is(err, evtlog.ErrUnreachable) {
		return fmt.Errorf("%w: it cannot be compared with the source: %w", ErrBucketNeeded, err)
	}
	if err != nil {
		return err
	}
	return c.compare(ctx, "its archive", c.target.Owner, theirs, shared)
}

// compareWithBucket returns an error unless the target's bucket has the source's stream. The bucket
// may have outlived the source, and so be ahead of it.
func (c *streamCopy) compareWithBucket(ctx context.Context) error {
	if len(c.present) == 0 {
		return nil
	}
	b, err := openBucket(c.dst.Bucket)
	if err != nil {
		return err
	}
	last := c.present[len(c.present)-1]
	shared := evtid.Earlier(c.source.watermark, last.Last)
	if !c.present[0].Prev.Less(shared) && last.Owner == c.source.Owner && len(c.missing) > 0 {
		return nil // it lacks the objects that could be compared
	}
	theirs, err := b.newest(ctx, c.present, segment.Query{After: deletedThrough(c.present, c.source.Deleted), To: shared})
	if err != nil {
		return err
	}
	return c.compare(ctx, "the bucket "+c.dst.Bucket, last.Owner, theirs, shared)
}

// compare checks that theirs, the newest record of the target at or below an id, is that of the
// source. If the source has it in a bucket that was not given, their owners must be the same.
func (c *streamCopy) compare(ctx context.Context, where string, owner uint64, theirs evtlog.Record, shared evtid.ID) error {
	ours, err := c.src.newest(ctx, c.stream, shared)
	if errors.Is(err, evtlog.ErrUnreachable) {
		if owner == c.source.Owner {
			return nil
		}
		return fmt.Errorf("%w: %s has records of another archive", ErrOtherData, where)
	}
	switch {
	case err != nil:
		return err
	case sameRecord(ours, theirs):
		return nil
	case !theirs.ID.Less(ours.ID):
		return fmt.Errorf("%w: %s has a record %s that the source does not have", ErrOtherData, where, theirs.ID)
	}
	return c.checkDeleted(where, ours.ID)
}

func sameRecord(a, b evtlog.Record) bool { return a.ID == b.ID && slices.Equal(a.Fields, b.Fields) }

// checkDeleted accepts that the target lacks a record of the source only if the target's bucket stores
// a Deleted id that covers the record. An erasure stores no such proof, so it looks the same as a target
// that was continued from an older backup, and the operator has to choose.
func (c *streamCopy) checkDeleted(where string, id evtid.ID) error {
	isSourcesBucket := len(c.present) > 0 && c.present[0].Owner == c.source.Owner
	if !isSourcesBucket || deletedThrough(c.present, evtid.ID{}).Less(id) {
		return fmt.Errorf("%w: %s lacks the record %s, either because the record was erased or because the target never received it", ErrOtherData, where, id)
	}
	if c.target.keeps(id) {
		return fmt.Errorf("%w: the bucket %s has deleted the records up to %s, but the target's archive has not", ErrOtherData, c.dst.Bucket, id)
	}
	c.deleted = true
	return nil
}
