package backup

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// VerifyBucket downloads all objects of a stream and of its tombstones, and compares their checksums. The
// store may be in use. The error wraps [archive.ErrCorrupt] if an object is damaged, and [evtlog.ErrUnreachable] if
// an object whose records have left the archive is missing.
func (s Store) VerifyBucket(ctx context.Context, stream evtlog.StreamName) error {
	if err := s.verifyObjects(ctx, stream); err != nil {
		return err
	}
	return s.verifyObjects(ctx, stream.Tombstones())
}

func (s Store) verifyObjects(ctx context.Context, stream evtlog.StreamName) error {
	before, err := s.bounds(ctx, stream) // read first, so that the listing covers all dropped records
	if err != nil {
		return err
	}
	b, err := openBucket(s.Bucket, s.S3)
	if err != nil {
		return err
	}
	list, err := b.list(ctx, segment.Folder(stream))
	if err != nil {
		return err
	}
	var covered evtid.ID
	for _, o := range list {
		footer, err := b.verify(ctx, o)
		if errors.Is(err, errExpired) {
			continue
		}
		if err != nil {
			return fmt.Errorf("bucket %s: %w", s.Bucket, err)
		}
		if err := s.checkUncovered(ctx, stream, covered, evtid.Earlier(footer.Prev, before.Dropped)); err != nil {
			return err
		}
		covered = footer.Last
	}
	return s.checkUncovered(ctx, stream, covered, before.Dropped)
}

func (b bucketReader) verify(ctx context.Context, o archive.Object) (footer segment.Footer, err error) {
	if err := ctx.Err(); err != nil {
		return footer, err
	}
	err = b.withLatest(ctx, o, func(o archive.Object) error {
		file, err := b.open(ctx, o)
		if err != nil {
			return err
		}
		footer = file.Footer
		return file.Verify(segment.Query{To: evtid.Max})
	})
	return footer, err
}

// checkUncovered is called for the IDs in (after, to], which no object covers. It returns an error
// unless their records are deleted or known to be lost.
func (s Store) checkUncovered(ctx context.Context, stream evtlog.StreamName, after, to evtid.ID) error {
	if !after.Less(to) {
		return nil
	}
	now, err := s.bounds(ctx, stream) // an object may have expired meanwhile
	if err != nil {
		return err
	}
	hole := archive.Range{After: evtid.Later(after, now.Deleted), To: to}
	if !hole.After.Less(to) || tier.Covers(now.Lost, hole) {
		return nil
	}
	return &evtlog.UnreachableError{Stream: stream, After: hole.After, To: to, Reason: tier.ReasonMissingObject}
}
