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
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
	"github.com/evtlog/evtlog/internal/storage/positionlog"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

const (
	// batchBytes is about how many bytes of records a copy appends at a time.
	batchBytes = 2 << 20
	// recordOverhead estimates the size of a record apart from its fields, in bytes.
	recordOverhead = 64
)

// Copy is a validated plan for copying one stream, with its dead letters, group positions and
// checkpoint of deadlines.
type Copy struct {
	records, deadLetters           *streamCopy
	positions, deadLetterPositions snapshotCopy
	checkpoint                     snapshotCopy
}

// Plan compares a stream in src and dst and prepares a copy, without writing anything. The source
// may be in use. The target must be empty, contain a prefix of the stream, or be ahead of the
// source; otherwise the error wraps [ErrConflict]. The error wraps [ErrBucketNeeded] if records are
// in a bucket that was not provided.
func Plan(ctx context.Context, dst, src Store, stream evtlog.StreamName) (*Copy, error) {
	// Read the checkpoint and the positions first, so that none points beyond the records that are copied.
	checkpoint, err := planSnapshot(ctx, dst, src, stream.Deadlines())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", stream, err)
	}
	positions, err := planPositions(ctx, dst, src, stream)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", stream, err)
	}
	deadLetterPositions, err := planPositions(ctx, dst, src, stream.Dead())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", stream.Dead(), err)
	}
	records, err := planStream(ctx, dst, src, stream)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", stream, err)
	}
	deadLetters, err := planStream(ctx, dst, src, stream.Dead())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", stream.Dead(), err)
	}
	return &Copy{records: records, deadLetters: deadLetters, positions: positions, deadLetterPositions: deadLetterPositions, checkpoint: checkpoint}, nil
}

// OmitsDeleted reports whether the newest record or dead letter of the source is not copied, because
// it has expired or was deleted in the target's bucket.
func (c *Copy) OmitsDeleted() bool { return c.records.omitsDeleted || c.deadLetters.omitsDeleted }

// Run copies what the target lacks, without overwriting any record or object. It returns how many
// records and dead letters the target then contains, including its bucket. To resume after an
// error, call [Plan] and Run again.
//
// If the source does not contain the stream, Run restores it from the target's bucket alone. The ID
// range of a missing object is then stored as a gap.
func (c *Copy) Run(ctx context.Context) (records, deadLetters int, err error) {
	records, err = c.records.run(ctx)
	if err != nil {
		return 0, 0, fmt.Errorf("%s: %w", c.records.stream, err)
	}
	deadLetters, err = c.deadLetters.run(ctx)
	if err != nil {
		return 0, 0, fmt.Errorf("%s: %w", c.deadLetters.stream, err)
	}
	if err := c.checkpoint.run(ctx); err != nil {
		return 0, 0, fmt.Errorf("cannot copy the deadlines of %s: %w", c.records.stream, err)
	}
	// Write the positions last, so that an interrupted copy leaves no group ahead of the records.
	if err := c.positions.run(ctx); err != nil {
		return 0, 0, fmt.Errorf("cannot copy the group positions of %s: %w", c.records.stream, err)
	}
	if err := c.deadLetterPositions.run(ctx); err != nil {
		return 0, 0, fmt.Errorf("cannot copy the group positions of %s: %w", c.deadLetters.stream, err)
	}
	return records, deadLetters, nil
}

// run copies the tombstones and the records, and returns how many records the target then contains.
func (c *streamCopy) run(ctx context.Context) (int, error) {
	if _, err := c.tombstones.copyAll(ctx); err != nil {
		return 0, fmt.Errorf("cannot copy the tombstones: %w", err)
	}
	records, err := c.copyAll(ctx)
	if err != nil {
		return 0, err
	}
	erased, err := c.dst.applyTombstones(ctx, c.stream)
	return records - erased, err
}

// copyAll copies the missing segments, attaches the target's archive to its bucket, and appends the
// newer records. Where the bucket and the source overlap, the bucket takes precedence, because
// records may have been erased from it since the backup.
func (c *streamCopy) copyAll(ctx context.Context) (int, error) {
	if err := c.copyObjects(ctx); err != nil {
		return 0, err
	}
	if err := c.copyFloor(ctx); err != nil {
		return 0, err
	}
	inBucket, err := c.restoreBucket(ctx)
	if err != nil {
		return 0, err
	}
	copied, err := c.copyRecords(ctx)
	if err != nil {
		return 0, err
	}
	if err := c.copyLostKeys(ctx); err != nil {
		return 0, err
	}
	newer, err := c.countNewer(ctx)
	return inBucket + copied + newer, err
}

// copyFloor stores the source's owner and the end of its deleted records in the target.
func (c *streamCopy) copyFloor(ctx context.Context) error {
	if c.source.Deleted.IsZero() && c.source.Owner == 0 {
		return nil
	}
	return c.dst.Archive.Drop(ctx, c.stream, archive.Floor{Deleted: c.source.Deleted, Owner: c.source.Owner})
}

// copyLostKeys copies the key index of the source's gaps, from which entities know that they have lost
// events. Archive nodes can neither list nor receive the hashes in that index.
func (c *streamCopy) copyLostKeys(ctx context.Context) error {
	from, to := filestore.Of(c.src.Archive), filestore.Of(c.dst.Archive)
	if from == nil || to == nil {
		return nil
	}
	for _, gap := range c.source.Lost {
		if err := from.CopyKeys(ctx, to, c.stream, gap); err != nil {
			return err
		}
	}
	return nil
}

// countNewer counts the records in the target's archive that are newer than both its bucket and the
// source.
func (c *streamCopy) countNewer(ctx context.Context) (n int, err error) {
	target, err := c.dst.bounds(ctx, c.stream)
	if err != nil {
		return 0, err
	}
	after := evtid.Later(c.source.watermark, target.Dropped)
	if !after.Less(target.watermark) {
		return 0, nil
	}
	segments, err := c.dst.segments(ctx, c.stream)
	if err != nil {
		return 0, err
	}
	for _, s := range segments {
		after = evtid.Later(after, s.Last)
	}
	tiered, err := c.dst.Tiered()
	if err != nil {
		return 0, err
	}
	if !after.Less(target.watermark) {
		return 0, nil
	}
	for _, err := range tier.SkipGaps(ctx, tiered, c.stream, archive.Range{After: after, To: target.watermark}) {
		if err != nil {
			return 0, err
		}
		n++
	}
	return n, nil
}

// copyObjects copies the missing segments oldest first, so that an interruption leaves no hole.
func (c *streamCopy) copyObjects(ctx context.Context) error {
	if len(c.missing) == 0 || c.dst.dryRun {
		return nil
	}
	from, err := openBucket(c.src.Bucket, c.src.S3)
	if err != nil {
		return err
	}
	to, err := openBucket(c.dst.Bucket, c.dst.S3)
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
		if err := verifySegment(s.Name, data); err != nil {
			return fmt.Errorf("bucket %s: %w", c.src.Bucket, err)
		}
		if err := to.Put(ctx, archive.Object{Name: s.Name}, data); err != nil {
			return fmt.Errorf("bucket %s: %w", c.dst.Bucket, err)
		}
		tier.Progress(ctx, fmt.Sprintf("copied %s (%d of %d)", s.Name, i+1, len(c.missing)))
	}
	return c.checkCopiedObjects(ctx)
}

// verifySegment checks a segment before it is copied. A copy never overwrites an object, so a
// damaged segment in the target would also block a later restore from an intact backup.
func verifySegment(name string, data []byte) error {
	s, err := openFetched(name, data)
	if err != nil {
		return err
	}
	return s.Verify(segment.Query{To: evtid.Max})
}

// openFetched opens a segment that is completely in memory.
func openFetched(name string, data []byte) (*segment.File, error) {
	return segment.Open(name, int64(len(data)), func(offset, n int64) ([]byte, error) { return data[offset:][:n], nil })
}

// checkCopiedObjects verifies that the target's bucket is now contiguous, because restoreBucket
// would record a hole as lost data.
func (c *streamCopy) checkCopiedObjects(ctx context.Context) error {
	now, err := c.src.bounds(ctx, c.stream) // an object may have expired meanwhile
	if err != nil {
		return err
	}
	c.source.Deleted = now.Deleted
	// A copied segment may extend beyond the old watermark, and may end inside an atomic append.
	c.source.watermark = now.watermark
	c.missing = nil
	c.present, err = c.dst.segments(ctx, c.stream)
	if err != nil {
		return err
	}
	return c.checkSegments(c.present)
}

// restoreBucket makes the target's archive continue from its bucket, and returns the number of
// records in the bucket.
func (c *streamCopy) restoreBucket(ctx context.Context) (int, error) {
	target := c.dst
	if len(c.missing) > 0 { // a dry run has not copied them
		target.Bucket, target.S3 = c.src.Bucket, c.src.S3
	}
	if target.Bucket == "" {
		return 0, nil
	}
	tiered, err := target.history()
	if err != nil {
		return 0, err
	}
	return tiered.Restore(ctx, c.stream)
}

// copyRecords appends the source's records that follow the target's watermark. It returns the
// number of source records that follow the bucket, including those copied earlier, so that a
// resumed copy reports the same total.
func (c *streamCopy) copyRecords(ctx context.Context) (int, error) {
	after := c.source.Deleted
	for _, s := range slices.Concat(c.present, c.missing) {
		after = evtid.Later(after, s.Last)
	}
	return c.copyRecordsAfter(ctx, after)
}

// copyRecordsAfter reads the source's records that follow an ID, and appends those that the target
// lacks. It returns the number of records read.
func (c *streamCopy) copyRecordsAfter(ctx context.Context, after evtid.ID) (int, error) {
	if !after.Less(c.source.watermark) {
		return 0, nil
	}
	src, err := c.src.Tiered() // records may move to its bucket meanwhile
	if err != nil {
		return 0, err
	}
	out := &appender{dst: c.dst.Archive, stream: c.stream}
	out.progress = newRecordProgress(ctx, src, c.stream, archive.Range{After: after, To: c.source.watermark})
	out.watermark, err = out.dst.Watermark(ctx, c.stream)
	if err != nil {
		return 0, err
	}
	for after.Less(c.source.watermark) {
		err := out.copyRange(ctx, src, archive.Range{After: after, To: c.source.watermark, AtLeast: c.source.watermark})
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
		return 0, fmt.Errorf("records were erased during the copy, which ends at %q instead of %s; run the command again", out.watermark, c.source.watermark)
	}
	return out.readCount, nil
}

// copyGap marks a gap of the source in the target, as deleted if the records expired during the
// copy and as lost otherwise.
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
	// readCount is the number of source records read, including those that dst already contained.
	readCount int
	progress  recordProgress
}

// copyRange appends the records in r that follow the watermark. At a gap it flushes the records
// read so far, and returns the gap as its error.
func (a *appender) copyRange(ctx context.Context, src archive.Archive, r archive.Range) error {
	var batch []evtlog.Record
	size := 0
	for record, readErr := range src.Read(ctx, a.stream, r) {
		if tier.AsGap(readErr) != nil {
			if err := a.appendBatch(ctx, batch); err != nil {
				return err
			}
		}
		if readErr != nil {
			return readErr
		}
		a.readCount++
		if !a.watermark.Less(record.ID) {
			continue
		}
		batch = append(batch, record)
		size += recordOverhead + evtlog.Size(record.Fields)
		if size >= batchBytes {
			n := wire.CompleteLen(a.watermark, batch)
			if err := a.appendBatch(ctx, batch[:n]); err != nil {
				return err
			}
			batch = slices.Delete(batch, 0, n)
			size = 0
		}
	}
	return a.appendBatch(ctx, batch)
}

func (a *appender) appendBatch(ctx context.Context, batch []evtlog.Record) error {
	if len(batch) == 0 {
		return nil
	}
	w, err := a.dst.Append(ctx, a.stream, a.watermark, batch)
	if err != nil {
		return err
	}
	a.watermark = w
	a.progress.report(ctx, "copied", int64(a.readCount))
	return nil
}

// snapshotCopy is the plan for copying a stream's group positions or its checkpoint of deadlines. An
// archive stores both as snapshots in internal streams, and only the newest snapshot is copied.
type snapshotCopy struct {
	dst    archive.Archive
	stream evtlog.StreamName
	// records is the part of the snapshot that the target lacks. It is empty if the target has a newer one.
	records []evtlog.Record
	// prev is the watermark of the target.
	prev evtid.ID
	// targetIsNewer is true if the target has a newer snapshot than that of the source.
	targetIsNewer bool
}

func planSnapshot(ctx context.Context, dst, src Store, internal evtlog.StreamName) (snapshotCopy, error) {
	c := snapshotCopy{dst: dst.Archive, stream: internal}
	records, err := src.newestSnapshot(ctx, internal)
	if err != nil {
		return c, err
	}
	if len(records) == 0 {
		return c, nil
	}
	c.prev, err = dst.Archive.Watermark(ctx, internal)
	if err != nil {
		return c, err
	}
	c.targetIsNewer = records[len(records)-1].ID.Less(c.prev)
	c.records = slices.DeleteFunc(records, func(r evtlog.Record) bool { return !c.prev.Less(r.ID) })
	return c, nil
}

func planPositions(ctx context.Context, dst, src Store, stream evtlog.StreamName) (snapshotCopy, error) {
	c, err := planSnapshot(ctx, dst, src, stream.Positions())
	if err != nil {
		return c, err
	}
	if !c.targetIsNewer {
		return c, nil
	}
	// Newer positions belong to the stream only if the target already has its records.
	w, err := dst.Archive.Watermark(ctx, stream)
	if err != nil {
		return c, err
	}
	source, err := src.bounds(ctx, stream)
	if err != nil {
		return c, err
	}
	if w.IsZero() && !source.isEmpty() {
		return c, fmt.Errorf("%w: a program has already stored group positions there, and those groups would receive every record again", ErrConflict)
	}
	return c, nil
}

// newestSnapshot returns the records of the newest snapshot in an internal stream, or nil. It
// retries after a gap, because a running archive drops a snapshot once a newer one is stored.
func (s Store) newestSnapshot(ctx context.Context, internal evtlog.StreamName) ([]evtlog.Record, error) {
	for range maxReadAttempts {
		b, err := s.bounds(ctx, internal)
		if err != nil {
			return nil, err
		}
		if b.isEmpty() {
			return nil, nil
		}
		records, err := positionlog.Read(ctx, s.Archive, internal, b.watermark)
		if !errors.Is(err, evtlog.ErrGap) {
			return records, err
		}
	}
	return nil, fmt.Errorf("cannot read the newest snapshot in %s; run the command again", internal)
}

func (c snapshotCopy) run(ctx context.Context) error {
	if len(c.records) == 0 {
		return nil
	}
	_, err := c.dst.Append(ctx, c.stream, c.prev, c.records)
	return err
}
