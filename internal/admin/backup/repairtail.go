package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// replaceWAL completes the streams of a file that has lost its write-ahead log, from the backup and the
// bucket. A stream may have had still newer records, so it ends with a gap. With the operator's own Redis, a
// restore finds those records or stores the gap instead.
func (r *Repair) replaceWAL(ctx context.Context, file *filestore.Store) (holes []filestore.Hole, err error) {
	if r.Backup.Archive != nil {
		holes, err = continueFrom(ctx, Store{Archive: file, Bucket: r.Bucket, S3: r.S3}, r.Backup)
		if err != nil {
			return nil, fmt.Errorf("cannot take the newest records from the backup (nothing was changed): %w; pass an intact backup of this archive, or omit --from", err)
		}
	}
	streams, err := file.Streams()
	if err != nil {
		return nil, err
	}
	now, _ := evtid.Before(time.Now())
	for _, s := range streams {
		isUploaded := !s.Name.IsInternal() || s.Name.IsTombstones()
		if !isUploaded || !s.Floor.HasRecords(s.Watermark) {
			continue
		}
		end, err := r.continueFromBucket(ctx, file, s)
		if err != nil {
			return nil, fmt.Errorf("cannot take the newest records of %s from the bucket (nothing was changed): %w", s.Name, err)
		}
		if end != s.Watermark {
			holes = append(holes, filestore.Hole{Stream: s.Name, After: s.Watermark, To: end, Recovered: true})
		}
		if !r.InProcessRedis || s.Name.IsTombstones() { // an erasure uploads its tombstones before it removes a record
			continue
		}
		gap := archive.Span{First: end.Next(), Last: evtid.Later(now, end.Next())}
		if err := file.Drop(ctx, s.Name, archive.Floor{Lost: []archive.Span{gap}}); err != nil {
			return nil, err
		}
		holes = append(holes, filestore.Hole{Stream: s.Name, After: end, To: gap.Last})
	}
	return holes, nil
}

// continueFromBucket appends the uploaded records above a stream's watermark, and returns the new watermark.
func (r *Repair) continueFromBucket(ctx context.Context, file *filestore.Store, s archive.Stream) (evtid.ID, error) {
	if r.Bucket == "" {
		return s.Watermark, nil
	}
	records, err := r.readBucket(ctx, s, archive.Range{After: s.Watermark, To: evtid.Max})
	if err != nil && !errors.Is(err, archive.ErrCorrupt) { // the damaged object is repaired later
		return s.Watermark, err
	}
	if len(records) == 0 {
		return s.Watermark, nil
	}
	return file.Append(ctx, s.Name, s.Watermark, records)
}

// continueFrom appends what a backup contains beyond the watermarks of a file that has lost its write-ahead
// log. Both stores must be files. Erasures and deletions bypass the log and begin with a checkpoint, so they
// have removed nothing beyond those watermarks.
func continueFrom(ctx context.Context, dst, src Store) (recovered []filestore.Hole, _ error) {
	streams, err := filestore.Of(src.Archive).Streams()
	if err != nil {
		return nil, err
	}
	var newer []streamCopy
	for _, s := range streams {
		target, err := dst.bounds(ctx, s.Name)
		if err != nil {
			return nil, err
		}
		if target.watermark.Less(s.Watermark) && s.Floor.HasRecords(s.Watermark) {
			newer = append(newer, streamCopy{dst: dst, src: src, stream: s.Name, source: bounds{s.Floor, s.Watermark}, target: target})
		}
	}
	if len(newer) == 0 {
		return nil, nil
	}
	if err := checkSameArchive(ctx, dst, src); err != nil {
		return nil, err
	}
	for _, c := range newer {
		if err := c.copyEnd(ctx); err != nil {
			return nil, fmt.Errorf("%s: %w", c.stream, err)
		}
		if c.stream != c.stream.Owner().Deadlines() {
			recovered = append(recovered, filestore.Hole{Stream: c.stream, After: c.target.watermark, To: c.source.watermark, Recovered: true})
		}
	}
	return recovered, nil
}

// checkSameArchive returns an error if two files have diverged, or if src has none of the streams of dst.
func checkSameArchive(ctx context.Context, dst, src Store) error {
	streams, err := filestore.Of(dst.Archive).Streams()
	if err != nil {
		return err
	}
	streams = slices.DeleteFunc(streams, func(s archive.Stream) bool { return s.Name.IsInternal() || s.Watermark.IsZero() })
	isRelated := len(streams) == 0
	for _, s := range streams {
		source, err := src.bounds(ctx, s.Name)
		if err != nil {
			return err
		}
		isRelated = isRelated || !source.watermark.IsZero()
		if tier.Contains(s.Floor.Lost, source.watermark) { // the record to compare was in a damaged frame
			continue
		}
		c := streamCopy{dst: dst, src: src, stream: s.Name, source: source, target: bounds{s.Floor, s.Watermark}}
		if err := c.compareWithArchive(ctx); err != nil {
			return fmt.Errorf("%s: %w", s.Name, err)
		}
	}
	if !isRelated {
		return fmt.Errorf("%w: none of its streams is in the backup", ErrConflict)
	}
	return nil
}

// copyEnd copies the records after the target's watermark, or the newest snapshot of an internal stream.
func (c *streamCopy) copyEnd(ctx context.Context) error {
	if !c.stream.IsInternal() || c.stream.IsTombstones() {
		_, err := c.copyRecordsAfter(ctx, c.target.watermark)
		return err
	}
	snapshot, err := planSnapshot(ctx, c.dst, c.src, c.stream)
	if err != nil {
		return err
	}
	return snapshot.run(ctx)
}
