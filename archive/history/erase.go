package history

import (
	"context"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Erase removes the archived records with these keys, and returns their number. It moves all
// archived records to the bucket, and rewrites the objects that have a key. Without keys it only
// uploads, and drops nothing. It fails if an object that may have a key is absent, or if the
// archive has uploaded before and the bucket is empty. After an error, call it again.
//
// It does not reach Redis. Use runtime.Stream.Erase, which does, and which calls this.
func (a *Archive) Erase(ctx context.Context, stream evtlog.StreamName, keys ...string) (erased int, err error) {
	w, err := a.Watermark(ctx, stream)
	if err != nil {
		return 0, err
	}
	if err := a.checkNotEmpty(ctx, stream); err != nil {
		return 0, a.wrap(err)
	}
	q := segment.Query{Keys: map[string]bool{}}
	var spans []archive.Span
	for _, key := range keys {
		found, err := tier.AllSpans(ctx, a, stream, archive.Range{Key: key, AtLeast: w})
		if err != nil {
			return 0, err
		}
		if len(found) > 0 {
			// A file frees only whole commits, and only w is known to be the end of one.
			q.To = w
			q.Keys[key] = true
			spans = append(spans, found...)
		}
	}
	// Also without spans: expired records have none, and may still be in the bucket.
	if err := a.uploadAndDrop(ctx, stream, w, q.To); err != nil {
		return 0, a.wrap(err)
	}
	defer a.usages.Delete(stream)
	err = a.withFloor(ctx, stream, func(f archive.Floor) error {
		n, err := a.removeAll(ctx, stream, f, spans, q)
		erased += n
		return err
	})
	return erased, a.wrap(err)
}

// checkNotEmpty returns an error if the bucket may be the wrong one: an erasure would fill it, and leave
// the records in the right one. The bucket of an owner always has an object, once the first upload is done.
func (a *Archive) checkNotEmpty(ctx context.Context, stream evtlog.StreamName) error {
	f, err := a.Floor(ctx, stream)
	if err != nil {
		return err
	}
	_, chosenHere := a.chosen.Load(stream)
	hasDropped := f.NeedsBucket() // the upload then misses these records by itself
	if f.Owner == 0 || a.isKnownBucket || chosenHere || hasDropped {
		return nil
	}
	list, err := a.list(ctx, stream, evtid.Max, 1)
	if err != nil || len(list) > 0 {
		return err
	}
	return fmt.Errorf("%w: the archive has uploaded %s before, and this bucket has no object of it; "+
		"give the bucket that your programs use, or if this is the one, let one of them upload first", evtlog.ErrUnreachable, stream)
}

// removeAll removes the records of a query from the segments that may have ids of the spans. It
// begins with the newest one, which an upload may soon replace.
func (a *Archive) removeAll(ctx context.Context, stream evtlog.StreamName, f archive.Floor, spans []archive.Span, q segment.Query) (erased int, err error) {
	list, err := a.listAll(ctx, stream)
	if err != nil {
		return 0, err
	}
	end := evtid.Max
	for _, o := range slices.Backward(list) {
		ids := archive.Range{After: o.prev, To: end}
		end = o.prev
		if len(tier.Narrow(ids, spans)) == 0 {
			continue
		}
		s, err := a.open(ctx, f, o)
		if err != nil {
			return erased, err
		}
		if err := checkHole(stream, f, spans, s.Last, ids.To); err != nil {
			return erased, err
		}
		n, err := a.remove(ctx, s, q)
		if err != nil {
			return erased, err
		}
		erased += n
	}
	return erased, checkHole(stream, f, spans, evtid.ID{}, end)
}

// checkHole checks the ids with after < id <= to, which no segment covers. It returns an error if the
// spans have such an id that should be in the bucket: the missing object could be put back, with the record.
func checkHole(stream evtlog.StreamName, f archive.Floor, spans []archive.Span, after, to evtid.ID) error {
	hole := archive.Range{After: evtid.Later(after, f.Deleted), To: evtid.Earlier(to, f.Dropped)}
	for _, part := range tier.Narrow(hole, spans) {
		if !tier.Covers(f.Lost, part) {
			return absent(stream, hole.After, hole.To)
		}
	}
	return nil
}

// remove rewrites a segment without the records of a query, if it has any, and returns their number.
func (a *Archive) remove(ctx context.Context, s opened, q segment.Query) (int, error) {
	found, err := s.Read(q)
	if err != nil || len(found) == 0 {
		return 0, err
	}
	records, err := s.Read(segment.Query{To: evtid.Max})
	if err != nil {
		return 0, err
	}
	return len(found), a.put(ctx, s, slices.DeleteFunc(records, q.Matches))
}
