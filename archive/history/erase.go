package history

import (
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

// Erase permanently removes the archived records with the given keys, and returns how many it
// removed. It does not remove records from Redis, so applications should call runtime.Stream.Erase,
// which does both.
//
// Erase moves all of the stream's archived records to the bucket, and then rewrites the objects
// that contain the keys. Without keys, it only uploads. It fails if an object that may contain a
// key is missing, or if the bucket is empty although the stream has been uploaded before. After an
// error, call Erase again to finish the erasure.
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
			// Drop everything up to the watermark, because an archive file frees only whole blocks,
			// and only the watermark is known to end a block.
			q.To = w
			q.Keys[key] = true
			spans = append(spans, found...)
		}
	}
	// Upload even if no key was found. Expired records are not indexed, but may still need to be
	// purged from the bucket.
	if err := a.uploadAndDrop(ctx, stream, w, q.To); err != nil {
		return 0, a.wrap(err)
	}
	defer a.usages.Delete(stream)
	err = a.withFloor(ctx, stream, func(f archive.Floor) error {
		n, err := a.removeAll(ctx, stream, f, spans, q)
		erased += n
		return err
	})
	if err != nil {
		return erased, a.wrap(err)
	}
	through := map[string]evtid.ID{}
	for key := range q.Keys {
		through[key] = w
	}
	return erased, a.Forget(ctx, stream, through)
}

// checkNotEmpty protects against a misconfigured bucket, where an erasure would appear to succeed
// while the records survive in the real bucket. After a stream's first upload, the real bucket
// always contains at least one of its segments.
func (a *Archive) checkNotEmpty(ctx context.Context, stream evtlog.StreamName) error {
	f, err := a.Floor(ctx, stream)
	if err != nil {
		return err
	}
	_, chosenHere := a.ownersChosen.Load(stream)
	hasDropped := f.NeedsBucket() // in that case the upload itself detects the missing records
	if f.Owner == 0 || a.isKnownBucket || chosenHere || hasDropped {
		return nil
	}
	list, err := a.list(ctx, stream, evtid.Max, 1)
	if err != nil {
		return err
	}
	if len(list) > 0 {
		return nil
	}
	return fmt.Errorf("%w: the bucket contains no objects of %s, although the archive has uploaded some; "+
		"specify the bucket that your programs use (if this is that bucket, wait for their next upload)", evtlog.ErrUnreachable, stream)
}

// removeAll removes the records that match q from every segment that overlaps spans. It starts with
// the newest segment, which a concurrent upload may soon replace.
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

// checkHole checks the range after < ID <= to, which no segment covers. It fails if a record to be
// erased should be stored there, because the record would reappear if someone put the missing
// object back.
func checkHole(stream evtlog.StreamName, f archive.Floor, spans []archive.Span, after, to evtid.ID) error {
	hole := archive.Range{After: evtid.Later(after, f.Deleted), To: evtid.Earlier(to, f.Dropped)}
	for _, part := range tier.Narrow(hole, spans) {
		if !tier.Covers(f.Lost, part) {
			return missingSegmentError(stream, hole.After, hole.To)
		}
	}
	return nil
}

// remove rewrites a segment without the records that match q, and returns their number. It writes
// nothing if no record matches. It reads the whole segment, because a query finds only a record's first key.
func (a *Archive) remove(ctx context.Context, s openSegment, q segment.Query) (int, error) {
	records, err := s.Read(segment.Query{To: evtid.Max})
	if err != nil {
		return 0, err
	}
	kept := slices.DeleteFunc(records, func(r evtlog.Record) bool { return !q.To.Less(r.ID) && wire.IsErasedWith(r, q.Keys) })
	if len(kept) == len(records) {
		return 0, nil
	}
	return len(records) - len(kept), a.put(ctx, s, kept)
}
