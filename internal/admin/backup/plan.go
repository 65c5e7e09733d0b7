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
	ErrBucketNeeded = errors.New("the stream's bucket is required")
	// ErrConflict is wrapped if the target contains records or groups that diverge from the source.
	ErrConflict = errors.New("the target contains conflicting data")
)

// streamCopy is the validated plan for copying the records of one stream or dead-letter stream.
// Planning verifies that source and target share one history. It compares the newest record in
// their common range, and their owners, which identify the archive that writes the stream's
// segments.
type streamCopy struct {
	dst, src Store
	stream   evtlog.StreamName
	// source and target are the bounds before the copy.
	source, target bounds
	// present lists the segments in the target's bucket, and missing lists the segments to copy
	// there.
	present, missing []listedSegment
	// omitsDeleted is true if the target's bucket has deleted the newest record that was compared.
	omitsDeleted bool
	// tombstones is the plan for the stream's tombstones, or nil if this is such a plan.
	tombstones *streamCopy
}

// planStream compares source and target without writing. It fails unless every record can be
// copied.
func planStream(ctx context.Context, dst, src Store, stream evtlog.StreamName) (*streamCopy, error) {
	c := &streamCopy{dst: dst, src: src, stream: stream}
	var err error
	if !stream.IsTombstones() {
		c.tombstones, err = planStream(ctx, dst, src, stream.Tombstones())
		if err != nil {
			return nil, fmt.Errorf("cannot copy the tombstones: %w", err)
		}
	}
	// Read the floor before listing the bucket, so that the listing covers all dropped records.
	c.source, err = src.bounds(ctx, stream)
	if err != nil {
		return c, err
	}
	if c.source.watermark.IsZero() {
		return c, nil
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
			return fmt.Errorf("%w: records up to %s are stored only in a bucket, but the target has no bucket", ErrBucketNeeded, c.source.Dropped)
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
	// Since the first read, an upload may have set the owner, and expiry may have deleted segments.
	now, err := c.src.bounds(ctx, c.stream)
	if err != nil {
		return err
	}
	c.source.Owner, c.source.Deleted = now.Owner, now.Deleted
	c.source.watermark = evtid.Later(c.source.watermark, now.Deleted)
	for _, s := range offered {
		if s.Owner != c.source.Owner {
			return fmt.Errorf("%w: object %s in bucket %s belongs to a different archive", ErrBucketNeeded, s.Name, c.src.Bucket)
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
		// Even if it has expired, the newest segment records where the stream ends.
		newest := i == len(offered)-1 && len(present) == 0
		if !names[s.Name] && (deleted.Less(s.Last) || newest) {
			missing = append(missing, s)
		}
	}
	return missing
}

// deletedThrough returns the highest of deleted and the Deleted IDs in the segments' footers.
func deletedThrough(segments []listedSegment, deleted evtid.ID) evtid.ID {
	for _, s := range segments {
		deleted = evtid.Later(deleted, s.Deleted)
	}
	return deleted
}

// checkSegments returns an error unless the segments belong to one archive, are contiguous, and
// cover all records that the source or the target has dropped.
func (c *streamCopy) checkSegments(segments []listedSegment) error {
	slices.SortFunc(segments, func(a, b listedSegment) int { return a.Prev.Compare(b.Prev) })
	deleted := deletedThrough(segments, evtid.Later(c.source.Deleted, c.target.Deleted))
	var covered evtid.ID
	for _, s := range segments {
		if ownersDiffer(s.Owner, c.source.Owner) || ownersDiffer(s.Owner, c.target.Owner) || s.Prev.Less(covered) {
			return fmt.Errorf("%w: bucket %s contains objects from a different archive", ErrConflict, c.dst.Bucket)
		}
		if err := c.checkHole(evtid.Later(covered, deleted), s.Prev); err != nil {
			return err
		}
		covered = s.Last
	}
	return c.checkHole(evtid.Later(covered, deleted), evtid.Later(c.source.Dropped, c.target.Dropped))
}

// ownersDiffer reports whether two owners are known to be different archives.
func ownersDiffer(a, b uint64) bool { return a != 0 && b != 0 && a != b }

// checkHole is called for an ID range (after, to] that no segment covers. It returns an error
// unless the range is empty or already recorded as lost.
func (c *streamCopy) checkHole(after, to evtid.ID) error {
	hole := archive.Range{After: after, To: to}
	if !after.Less(to) || tier.Covers(c.source.Lost, hole) || tier.Covers(c.target.Lost, hole) {
		return nil
	}
	if slices.ContainsFunc(c.present, func(s listedSegment) bool { return s.Last == after }) && len(c.missing) > 0 {
		return fmt.Errorf("%w: bucket %s is an outdated copy that ends at %s", ErrConflict, c.dst.Bucket, after)
	}
	return fmt.Errorf("%w: records up to %s were moved to a bucket, but no specified bucket contains all of them", ErrBucketNeeded, to)
}

// compareWithArchive returns an error if the archives of source and target have diverged.
func (c *streamCopy) compareWithArchive(ctx context.Context) error {
	if ownersDiffer(c.source.Owner, c.target.Owner) {
		return fmt.Errorf("%w: its records come from a different archive", ErrConflict)
	}
	if !c.target.isEmpty() && c.target.Deleted.Less(c.source.Deleted) {
		return fmt.Errorf("%w: it still stores records up to %s, which were deleted from the source", ErrConflict, c.source.Deleted)
	}
	shared := evtid.Earlier(c.source.watermark, c.target.watermark)
	if shared.IsZero() {
		return nil
	}
	targetRecord, err := c.dst.newest(ctx, c.stream, shared, func(evtlog.Record) bool { return false })
	if errors.Is(err, evtlog.ErrUnreachable) && c.target.Owner == c.source.Owner {
		return nil // the bucket is yet to be copied
	}
	if errors.Is(err, evtlog.ErrUnreachable) {
		return fmt.Errorf("%w to compare the target with the source: %w", ErrBucketNeeded, err)
	}
	if err != nil {
		return err
	}
	return c.compare(ctx, "its archive", c.target.Owner, targetRecord, shared)
}

// compareWithBucket returns an error if the target's bucket has diverged from the source. The
// bucket may be ahead of the source, because uploads continue after a backup.
func (c *streamCopy) compareWithBucket(ctx context.Context) error {
	if len(c.present) == 0 {
		return nil
	}
	b, err := openBucket(c.dst.Bucket, c.dst.S3)
	if err != nil {
		return err
	}
	last := c.present[len(c.present)-1]
	shared := evtid.Earlier(c.source.watermark, last.Last)
	if !c.present[0].Prev.Less(shared) && last.Owner == c.source.Owner && len(c.missing) > 0 {
		return nil // the overlapping segments have not been copied yet
	}
	targetRecord, err := b.newest(ctx, c.present, segment.Query{After: deletedThrough(c.present, c.source.Deleted), To: shared})
	if err != nil {
		return err
	}
	return c.compare(ctx, "bucket "+c.dst.Bucket, last.Owner, targetRecord, shared)
}

// compare checks that targetRecord, the target's newest record up to the ID shared, equals the
// corresponding source record. If the source record is in an unavailable bucket, equal owners are
// sufficient. where describes the target in error messages.
func (c *streamCopy) compare(ctx context.Context, where string, owner uint64, targetRecord evtlog.Record, shared evtid.ID) error {
	sourceRecord, err := c.newestInSource(ctx, shared, targetRecord.ID)
	if errors.Is(err, evtlog.ErrUnreachable) {
		if owner == c.source.Owner {
			return nil
		}
		return fmt.Errorf("%w: %s contains records from a different archive", ErrConflict, where)
	}
	switch {
	case err != nil:
		return err
	case sameRecord(sourceRecord, targetRecord):
		return nil
	case !targetRecord.ID.Less(sourceRecord.ID):
		return fmt.Errorf("%w: %s contains record %s, which is not in the source", ErrConflict, where, targetRecord.ID)
	}
	return c.checkDeleted(where, sourceRecord.ID)
}

// newestInSource returns the source's newest record up to the ID to. Above the ID inTarget, it skips the records
// that have been erased from the target.
func (c *streamCopy) newestInSource(ctx context.Context, to, inTarget evtid.ID) (evtlog.Record, error) {
	erased, err := c.dst.tombstonesInBucket(ctx, c.stream)
	if err != nil {
		return evtlog.Record{}, err
	}
	return c.src.newest(ctx, c.stream, to, func(r evtlog.Record) bool { return inTarget.Less(r.ID) && erased.Covers(r) })
}

func sameRecord(a, b evtlog.Record) bool { return a.ID == b.ID && slices.Equal(a.Fields, b.Fields) }

// checkDeleted accepts that the target lacks a record of the source only if the target's bucket stores
// a Deleted id that covers the record. Otherwise the target was probably continued from an older
// backup, and the operator has to choose.
func (c *streamCopy) checkDeleted(where string, id evtid.ID) error {
	isSourcesBucket := len(c.present) > 0 && c.present[0].Owner == c.source.Owner
	if !isSourcesBucket || deletedThrough(c.present, evtid.ID{}).Less(id) {
		return fmt.Errorf("%w: %s is missing record %s, and has no tombstone for its key", ErrConflict, where, id)
	}
	if c.target.inArchive(id) {
		return fmt.Errorf("%w: records up to %s were deleted from bucket %s, but not from the target's archive", ErrConflict, id, c.dst.Bucket)
	}
	c.omitsDeleted = true
	return nil
}
