package history

import (
	"cmp"
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/segment"
)

// The bucket has a copy of each stream's tombstones, in segments like those of any other stream. The
// tombstones also stay in the underlying archive, so that recovery and entities never wait for the bucket.

func (a *Archive) uploadTombstones(ctx context.Context, stream evtlog.StreamName) error {
	w, err := a.Watermark(ctx, stream.Tombstones())
	if err != nil {
		return err
	}
	if w.IsZero() {
		return nil
	}
	return a.uploadAndDrop(ctx, stream.Tombstones(), w, evtid.ID{})
}

// restoreTombstones appends the tombstones that only the bucket contains to the underlying archive. name
// is a result of [evtlog.StreamName.Tombstones].
func (a *Archive) restoreTombstones(ctx context.Context, name evtlog.StreamName) error {
	return a.withFloor(ctx, name, func(f archive.Floor) error {
		list, err := a.listAll(ctx, name)
		if err != nil {
			return err
		}
		for _, o := range list {
			s, err := a.openAnyOwner(ctx, o)
			if err != nil {
				return err
			}
			f.Owner = cmp.Or(f.Owner, s.Owner)
			if err := checkOwner(s, f); err != nil {
				return err
			}
			if err := a.appendSegment(ctx, name, s); err != nil {
				return err
			}
		}
		return nil
	})
}

// appendSegment appends the records of s that follow the stream's watermark.
func (a *Archive) appendSegment(ctx context.Context, stream evtlog.StreamName, s openSegment) error {
	if err := a.Drop(ctx, stream, archive.Floor{Deleted: s.Deleted, Owner: s.Owner}); err != nil {
		return err
	}
	w, err := a.Watermark(ctx, stream)
	if err != nil {
		return err
	}
	records, err := s.Read(segment.Query{After: w, To: evtid.Max})
	if err != nil {
		return err
	}
	if len(records) == 0 {
		return nil
	}
	_, err = a.Append(ctx, stream, w, records)
	return err
}
