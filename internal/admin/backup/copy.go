package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
	"github.com/evtlog/evtlog/internal/storage/positionlog"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

const (
	// batchBytes is about how many bytes of records a copy appends at a time.
	batchBytes = 2 << 20
	// recordBytes is about the size of a record without fields.
	recordBytes = 64
)

// Copy is the plan for the copy of one stream, with its dead letters and the positions of its groups.
type Copy struct {
	records, letters           *streamCopy
	positions, letterPositions positionsCopy
}

// Plan compares a stream in two stores, and writes nothing. The source
// may be in use. The target may be empty, or have a beginning of the stream, or be ahead of the source.
// Otherwise the error wraps [ErrOtherData]. It wraps [ErrBucketNeeded] if a record could not be copied.
func Plan(ctx context.Context, dst, src Store, stream evtlog.StreamName) (*Copy, error) {
	// First, so that no position is above the records and dead letters that are copied.
	positions, err := planPositions(ctx, dst, src, stream)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", stream, err)
	}
	letterPositions, err := planPositions(ctx, dst, src, stream.Dead())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", stream.Dead(), err)
	}
	records, err := planStream(ctx, dst, src, stream)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", stream, err)
	}
	letters, err := planStream(ctx, dst, src, stream.Dead())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", stream.Dead(), err)
	}
	return &Copy{records: records, letters: letters, positions: positions, letterPositions: letterPositions}, nil
}

// OmitsDeleted reports whether the newest record or dead letter of the source is not copied, because
// it has expired or was deleted in the target's bucket.
func (c *Copy) OmitsDeleted() bool { return c.records.deleted || c.letters.deleted }

// Run copies what the target lacks, and replaces no record and no object. It returns the number of
// records and of dead letters that the target then has, with its bucket. After an error,
// plan and run it again.
//
// If the source does not have the stream, Run restores it from the target's bucket alone. The range
// of a missing object then becomes a stored gap.
func (c *Copy) Run(ctx context.Context) (records, letters int, err error) {
	records, err = c.records.run(ctx)
	if err != nil {
		return 0, 0, fmt.Errorf("%s: %w", c.records.stream, err)
	}
	letters, err = c.letters.run(ctx)
	if err != nil {
		return 0, 0, fmt.Errorf("%s: %w", c.letters.stream, err)
	}
	// Last, so that no group of an interrupted copy is ahead of the records.
	if err := c.positions.run(ctx); err != nil {
		return 0, 0, fmt.Errorf("%s: the positions of groups: %w", c.records.stream, err)
	}
	if err := c.letterPositions.run(ctx); err != nil {
		return 0, 0, fmt.Errorf("%s: the positions of groups: %w", c.letters.stream, err)
	}
	return records, letters, nil
}

// run copies the objects, lets the archive continue them, and appends the newer records. So the
// bucket wins where both have an id: it may have outlived the source, and have seen an erasure since.
func (c *streamCopy) run(ctx context.Context) (int, error) {
	if err := c.copyObjects(ctx); err != nil {
		return 0, err
	}
	if !c.source.Deleted.IsZero() || c.source.Owner != 0 {
		if err := c.dst.Archive.Drop(ctx, c.stream, archive.Floor{Deleted: c.source.Deleted, Owner: c.source.Owner}); err != nil {
			return 0, err
		}
	}
	inBucket, err := c.restoreBucket(ctx)
	if err != nil {
		return 0, err
	}
	copied, err := c.copyRecords(ctx)
	if err != nil {
		return 0, err
	}
	newer, err := c.countNewer(ctx)
	return inBucket + copied + newer, err
}

// countNewer counts the records of the target's archive that are above both its bucket and the source.
func (c *streamCopy) countNewer(ctx context.Context) (n int, err error) {
	target, err := c.dst.bounds(ctx, c.stream)
	after := evtid.Later(c.source.watermark, target.Dropped)
	if err != nil || !after.Less(target.watermark) {
		return 0, err
	}
	segments, err := c.dst.segments(ctx, c.stream)
	if err != nil {
		return 0, err
	}
	for _, s := range segments {
		after = evtid.Later(after, s.Last)
	}
	joined, err := c.dst.Joined()
	if err != nil || !after.Less(target.watermark) {
		return 0, err
	}
	for _, err := range tier.SkipGaps(ctx, joined, c.stream, archive.Range{After: after, To: target.watermark}) {
		if err != nil {
			return 0, err
		}
		n++
	}
	return n, nil
}

// copyObjects creates the missing objects, oldest first. So an interrupted copy leaves no hole.
func (c *streamCopy) copyObjects(ctx context.Context) error {
	if len(c.missing) == 0 || c.dst.dryRun {
		return nil
	}
	from, err := openBucket(c.src.Bucket)
	if err != nil {
		return err
	}
	to, err := openBucket(c.dst.Bucket)
	if err != nil {
		return err
	}
	if err := objectstore.Probe(ctx, to); err != nil {
		return fmt.Errorf("bucket %s: %w", c.dst.Bucket, err)
	}
	for i, s := range c.missing {
		data, err := from.fetch(ctx, s.Object, c.source.Deleted)
		if errors.Is(err, errExpired) {
			continue
		}
		if err != nil {
			return fmt.Errorf("bucket %s: %w", c.src.Bucket, err)
		}
		if err := to.Put(ctx, objectstore.Object{Name: s.Name}, data); err != nil {
			return fmt.Errorf("bucket %s: %w", c.dst.Bucket, err)
		}
		tier.Progress(ctx, fmt.Sprintf("copied %s (%d of %d)", s.Name, i+1, len(c.missing)))
	}
	return c.checkCopiedObjects(ctx)
}

// checkCopiedObjects checks the target's bucket, because a restore would store a hole in it as a gap.
func (c *streamCopy) checkCopiedObjects(ctx context.Context) error {
	now, err := c.src.bounds(ctx, c.stream) // an object may have expired meanwhile
	if err != nil {
		return err
	}
	c.source.Deleted = now.Deleted
	c.source.watermark = now.watermark // an upload may have passed the old one, and may end inside an atomic append
	c.missing = nil
	c.present, err = c.dst.segments(ctx, c.stream)
	if err != nil {
		return err
	}
	return c.checkSegments(c.present)
}

// restoreBucket lets the target's archive continue its bucket, and returns the records in the bucket.
func (c *streamCopy) restoreBucket(ctx context.Context) (int, error) {
	target := c.dst
	if len(c.missing) > 0 { // a dry run has not copied them
		target.Bucket = c.src.Bucket
	}
	if target.Bucket == "" {
		return 0, nil
	}
	both, err := target.history()
	if err != nil {
		return 0, err
	}
	return both.Restore(ctx, c.stream)
}

// copyRecords appends the source's records above the target's watermark. It returns the number of
// those above the bucket, so that a repeated copy counts the same.
func (c *streamCopy) copyRecords(ctx context.Context) (int, error) {
	after := c.source.Deleted
	for _, s := range slices.Concat(c.present, c.missing) {
		after = evtid.Later(after, s.Last)
	}
	if !after.Less(c.source.watermark) {
		return 0, nil
	}
	src, err := c.src.Joined() // records may move to its bucket meanwhile
	if err != nil {
		return 0, err
	}
	out := &appender{dst: c.dst.Archive, stream: c.stream}
	out.watermark, err = out.dst.Watermark(ctx, c.stream)
	if err != nil {
		return 0, err
	}
	for after.Less(c.source.watermark) {
		err := out.addAll(ctx, src, archive.Range{After: after, To: c.source.watermark, AtLeast: c.source.watermark})
		if err == nil {
			break
		}
		gap := tier.AsGap(err)
		if gap == nil {
			return 0, err
		}
		if err := c.copyGap(ctx, out, gap); err != nil {
			return 0, err
		}
		after = gap.To
	}
	if out.watermark.Less(c.source.watermark) {
		return 0, fmt.Errorf("the copy ends at %q, and the source at %s: records were erased meanwhile; repeat it", out.watermark, c.source.watermark)
	}
	return out.seen, nil
}

// copyGap stores a gap of the source in the target: records that were lost, or have expired meanwhile.
func (c *streamCopy) copyGap(ctx context.Context, out *appender, gap *evtlog.GapError) error {
	if !out.watermark.Less(gap.To) {
		return nil
	}
	now, err := c.src.bounds(ctx, c.stream)
	if err != nil {
		return err
	}
	to := archive.Floor{Lost: []archive.Span{{First: out.watermark.Next(), Last: gap.To}}}
	if !now.Deleted.Less(gap.To) {
		to = archive.Floor{Deleted: gap.To}
	}
	out.watermark = gap.To
	return out.dst.Drop(ctx, c.stream, to)
}

// appender appends records to an archive in batches, which never end inside an atomic append.
type appender struct {
	dst       archive.Archive
	stream    evtlog.StreamName
	watermark evtid.ID
	// seen also counts the records that the archive already had.
	seen int
}

// addAll appends the records of a range that are above the watermark, up to the first error.
func (a *appender) addAll(ctx context.Context, src archive.Archive, r archive.Range) error {
	var batch []evtlog.Record
	size := 0
	for record, readErr := range src.Read(ctx, a.stream, r) {
		if tier.AsGap(readErr) != nil {
			if err := a.add(ctx, batch); err != nil {
				return err
			}
		}
		if readErr != nil {
			return readErr
		}
		a.seen++
		if !a.watermark.Less(record.ID) {
			continue
		}
		batch = append(batch, record)
		size += recordBytes + evtlog.Size(record.Fields)
		if size >= batchBytes {
			n := wire.CompleteLen(a.watermark, batch)
			if err := a.add(ctx, batch[:n]); err != nil {
				return err
			}
			batch = slices.Delete(batch, 0, n)
			size = 0
		}
	}
	return a.add(ctx, batch)
}

func (a *appender) add(ctx context.Context, batch []evtlog.Record) error {
	if len(batch) == 0 {
		return nil
	}
	w, err := a.dst.Append(ctx, a.stream, a.watermark, batch)
	if err != nil {
		return err
	}
	a.watermark = w
	tier.Progress(ctx, fmt.Sprintf("%s: %d records copied", a.stream, a.seen))
	return nil
}

// positionsCopy is the plan for the positions of a stream's groups. Only their newest snapshot counts.
type positionsCopy struct {
	dst    archive.Archive
	stream evtlog.StreamName
	// records is the part of the snapshot that the target lacks. It is empty if the target has a newer one.
	records []evtlog.Record
	// prev is the watermark of the target.
	prev evtid.ID
}

func planPositions(ctx context.Context, dst, src Store, stream evtlog.StreamName) (positionsCopy, error) {
	c := positionsCopy{dst: dst.Archive, stream: stream.Positions()}
	records, err := src.newestPositions(ctx, c.stream)
	if err != nil {
		return c, err
	}
	if len(records) == 0 {
		return c, nil
	}
	last := records[len(records)-1].ID
	c.prev, err = dst.Archive.Watermark(ctx, c.stream)
	if err != nil {
		return c, err
	}
	if c.prev.Less(last) {
		c.records = slices.DeleteFunc(records, func(r evtlog.Record) bool { return !c.prev.Less(r.ID) })
		return c, nil
	}
	// Newer positions belong to the stream only if the target already has its records.
	w, err := dst.Archive.Watermark(ctx, stream)
	if err != nil {
		return c, err
	}
	source, err := src.bounds(ctx, stream)
	if err == nil && c.prev != last && w.IsZero() && !source.isEmpty() {
		err = fmt.Errorf("%w: a program has stored its own groups there, which would get all records again", ErrOtherData)
	}
	return c, err
}

// newestPositions returns the records of the newest snapshot in a positions stream, if there is one. An
// archive that is in use drops a snapshot once it has a newer one.
func (s Store) newestPositions(ctx context.Context, positions evtlog.StreamName) ([]evtlog.Record, error) {
	for range maxRaces {
		b, err := s.bounds(ctx, positions)
		if err != nil {
			return nil, err
		}
		if b.isEmpty() {
			return nil, nil
		}
		records, err := positionlog.Read(ctx, s.Archive, positions, b.watermark)
		if !errors.Is(err, evtlog.ErrGap) {
			return records, err
		}
	}
	return nil, fmt.Errorf("%s has no newest record; repeat the command", positions)
}

func (c positionsCopy) run(ctx context.Context) error {
	if len(c.records) == 0 {
		return nil
	}
	_, err := c.dst.Append(ctx, c.stream, c.prev, c.records)
	return err
}
