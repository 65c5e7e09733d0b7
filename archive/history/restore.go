package history

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Restore makes an empty archive continue a stream where the bucket ends, and returns the number
// of records in the bucket. They stay there: it reads each object once, to verify it and to rebuild
// the index of keys. It is safe to repeat, also on an archive that is in use. The archive then owns the
// objects, and expires them: do not restore from the bucket of an archive that still runs.
//
// The range of a missing object is stored as a gap, which reads then name; see [archive.Floor].
// If Redis has outlived the archive, call runtime.Admin.Reconcile next.
func (a *Archive) Restore(ctx context.Context, stream evtlog.StreamName) (records int, err error) {
	err = a.withFloor(ctx, stream, func(f archive.Floor) error {
		list, err := a.listAll(ctx, stream)
		if err != nil {
			return err
		}
		footers := make([]segment.Footer, len(list))
		records = 0
		for i, o := range list {
			s, err := a.openAny(ctx, o)
			if err != nil {
				return err
			}
			f.Owner = cmp.Or(f.Owner, s.Owner)
			if err := checkOwner(s, f); err != nil {
				return err
			}
			if err := a.index(ctx, stream, s); err != nil {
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

// index enters the keys of a segment into the archive's index.
func (a *Archive) index(ctx context.Context, stream evtlog.StreamName, s opened) error {
	records, err := s.Read(segment.Query{To: evtid.Max})
	if err != nil {
		return err
	}
	var keys []archive.KeySpan
	for some := range slices.Chunk(records, spanRecords) {
		keys = append(keys, keySpans(some)...)
	}
	return a.Drop(ctx, stream, archive.Floor{}, keys...)
}

// spanRecords limits the records that a restored span of a key reaches over, as a commit does.
const spanRecords = 256

// keySpans returns the span from the first to the last record of each key.
func keySpans(records []evtlog.Record) (keys []archive.KeySpan) {
	index := map[string]int{}
	for _, r := range records {
		key := r.Key()
		if i, seen := index[key]; seen {
			keys[i].Last = r.ID
		} else if key != "" {
			index[key] = len(keys)
			keys = append(keys, archive.KeySpan{Key: key, Span: archive.Span{First: r.ID, Last: r.ID}})
		}
	}
	return keys
}

// restoredEnd returns the Floor.Dropped of an archive that continues a bucket which ends at last.
// It never hides a record of the archive.
func (a *Archive) restoredEnd(ctx context.Context, stream evtlog.StreamName, f archive.Floor, last evtid.ID) (evtid.ID, error) {
	if ok, err := a.continues(ctx, stream, f, last); ok || err != nil {
		return f.Dropped, err
	}
	w, err := a.Watermark(ctx, stream)
	if err != nil {
		return last, err
	}
	id, err := a.newestLocal(ctx, stream, f, evtid.Earlier(w, last))
	if err == nil && !id.IsZero() {
		err = fmt.Errorf("%s ends at %s there, and the archive has %s but not that record: it is an older or another archive; restore into an empty one", stream, last, id)
	}
	return last, err
}

// restoredFloor returns the floor of an archive that relies on these segments through f.Dropped.
// Their gaps, and the ids that none of them covers, are lost.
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
