package history

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Restore recovers a stream from the bucket after the underlying archive was lost, and returns the
// number of records in the bucket. The records stay in the bucket. Restore reads each object once,
// to verify it and to rebuild the key index, and makes the new archive continue where the bucket
// ends. It also restores the tombstones of erased keys. It is safe to call again, even while
// the archive is in use.
//
// The archive takes ownership of the objects and deletes them when they expire, so never restore
// from a bucket that another running archive uses. The range of a missing object is added to
// [archive.Floor.Lost], and reads report it as a gap. If Redis still contains the stream, call
// runtime.Admin.Reconcile next.
func (a *Archive) Restore(ctx context.Context, stream evtlog.StreamName) (records int, err error) {
	if err := a.restoreTombstones(ctx, stream.Owner().Tombstones()); err != nil {
		return 0, a.wrap(err)
	}
	if stream.IsTombstones() {
		return 0, nil
	}
	err = a.withFloor(ctx, stream, func(f archive.Floor) error {
		list, err := a.listAll(ctx, stream)
		if err != nil {
			return err
		}
		footers := make([]segment.Footer, len(list))
		records = 0
		for i, o := range list {
			s, err := a.openAnyOwner(ctx, o)
			if err != nil {
				return err
			}
			f.Owner = cmp.Or(f.Owner, s.Owner)
			if err := checkOwner(s, f); err != nil {
				return err
			}
			if err := a.indexKeys(ctx, stream, s); err != nil {
				return err
			}
			footers[i] = s.Footer
			records += s.Records
			tier.Progress(ctx, fmt.Sprintf("read %s (%d of %d)", o.Name, i+1, len(list)))
		}
		if len(footers) > 0 {
			f.Dropped, err = a.restoredEnd(ctx, stream, f, footers[len(footers)-1].Last)
			if err != nil {
				return err
			}
		}
		return a.Drop(ctx, stream, restoredFloor(f, footers))
	})
	return records, a.wrap(err)
}

// indexKeys adds the keys of a segment's records to the archive's key index.
func (a *Archive) indexKeys(ctx context.Context, stream evtlog.StreamName, s openSegment) error {
	records, err := s.Read(segment.Query{To: evtid.Max})
	if err != nil {
		return err
	}
	var keys []archive.KeySpan
	for some := range slices.Chunk(records, maxRecordsPerSpan) {
		keys = append(keys, keySpans(some)...)
	}
	return a.Drop(ctx, stream, archive.Floor{}, keys...)
}

// maxRecordsPerSpan keeps the rebuilt spans of the key index short, as the block size does for
// normal appends.
const maxRecordsPerSpan = 256

// keySpans returns the span from the first to the last record of each key.
func keySpans(records []evtlog.Record) (keys []archive.KeySpan) {
	index := map[string]int{}
	for _, r := range records {
		for key := range wire.ErasableKeys(r) {
			if i, seen := index[key]; seen {
				keys[i].Last = r.ID
			} else {
				index[key] = len(keys)
				keys = append(keys, archive.KeySpan{Key: key, Span: archive.Span{First: r.ID, Last: r.ID}})
			}
		}
	}
	return keys
}

// restoredEnd returns the Floor.Dropped to set when restoring from a bucket that ends at last. It
// fails if that floor would hide records of an older or unrelated archive.
func (a *Archive) restoredEnd(ctx context.Context, stream evtlog.StreamName, f archive.Floor, last evtid.ID) (evtid.ID, error) {
	ok, err := a.continuesBucket(ctx, stream, f, last)
	if err != nil {
		return f.Dropped, err
	}
	if ok {
		return f.Dropped, nil
	}
	w, err := a.Watermark(ctx, stream)
	if err != nil {
		return last, err
	}
	id, err := a.newestLocal(ctx, stream, f, evtid.Earlier(w, last))
	if err != nil {
		return last, err
	}
	if !id.IsZero() {
		return last, fmt.Errorf("wrong or outdated archive: the bucket's last record of %s is %s, but the archive contains %s and not that record; restore into an empty archive", stream, last, id)
	}
	return last, nil
}

// restoredFloor returns the floor of an archive whose records up to f.Dropped are in the given
// segments. It marks as lost both the gaps recorded in the segments and the IDs that no segment
// covers.
func restoredFloor(f archive.Floor, segments []segment.Footer) archive.Floor {
	to := archive.Floor{Deleted: f.Deleted, Dropped: f.Dropped, Owner: f.Owner}
	for _, s := range segments {
		to.Deleted = evtid.Later(to.Deleted, s.Deleted)
	}
	lose := func(after, last evtid.ID) {
		after = evtid.Later(after, to.Deleted)
		last = evtid.Earlier(last, to.Dropped)
		if after.Less(last) {
			to.Lost = append(to.Lost, archive.Span{First: after.Next(), Last: last})
		}
	}
	var covered evtid.ID
	for _, s := range segments {
		lose(covered, s.Prev)
		for _, gap := range s.Lost {
			lose(gap.First.Prev(), gap.Last)
		}
		covered = s.Last
	}
	lose(covered, to.Dropped)
	return to
}
