package backup

import (
	"context"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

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
	if !c.stream.IsInternal() {
		_, err := c.copyRecordsAfter(ctx, c.target.watermark)
		return err
	}
	snapshot, err := planSnapshot(ctx, c.dst, c.src, c.stream)
	if err != nil {
		return err
	}
	return snapshot.run(ctx)
}
