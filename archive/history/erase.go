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

// Erase permanently removes the archived records with the given keys up to the ID through, and returns
// how many it removed. It neither stores tombstones nor removes records from Redis, so applications should
// call runtime.Stream.Erase.
//
// Unless the records up to through have already left the underlying archive, Erase first moves all of
// the stream's archived records to the bucket. It then rewrites the objects that contain the keys. Without
// keys, it only uploads. It fails if an object that may contain a key is missing, or if the bucket is empty
// although the stream has been uploaded before. After an error, call Erase again to finish the erasure.
func (a *Archive) Erase(ctx context.Context, stream evtlog.StreamName, through evtid.ID, keys ...string) (erased int, err error) {
	w, err := a.Watermark(ctx, stream)
	if err != nil {
		return 0, err
	}
	if err := a.checkNotEmpty(ctx, stream); err != nil {
		return 0, a.wrap(err)
	}
	q := segment.Query{To: evtid.Earlier(through, w), Keys: map[string]bool{}}
	var spans []archive.Span
	for _, key := range keys {
		if q.Keys[key] || q.To.IsZero() {
			continue
		}
		found, err := tier.AllSpans(ctx, a, stream, archive.Range{To: q.To, Key: key, AtLeast: w})
		if err != nil {
			return 0, err
		}
		q.Keys[key] = true
		spans = append(spans, found...)
	}
	if err := a.prepareErasure(ctx, stream, w, q.To, len(spans) > 0); err != nil {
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
	forgotten := map[string]evtid.ID{}
	for key := range q.Keys {
		forgotten[key] = q.To
	}
	return erased, a.Forget(ctx, stream, forgotten)
}

// prepareErasure brings the bucket up to date as far as an erasure up to the ID through needs it. w is the
// watermark, and found is true if the key index lists records to erase.
func (a *Archive) prepareErasure(ctx context.Context, stream evtlog.StreamName, w, through evtid.ID, found bool) error {
	f, err := a.Floor(ctx, stream)
	if err != nil {
		return err
	}
	mayBeLocal := f.Dropped.Less(through)
	switch {
	case mayBeLocal && found:
		// An archive file frees only whole blocks, and only the watermark is known to end a block.
		err = a.uploadAndDrop(ctx, stream, w, w)
	case !found || !f.Deleted.IsZero():
		// Expired records are not indexed, but may still need to be purged from the bucket.
		err = a.uploadAndDrop(ctx, stream, w, evtid.ID{})
	}
	if err != nil {
		return err
	}
	return a.uploadTombstones(ctx, stream) // so that a restore can finish an interrupted erasure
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
	var wanted []archive.Range
	for _, span := range tier.Union(slices.Clone(spans)) {
		wanted = append(wanted, archive.Range{After: span.First.Prev(), To: span.Last})
	}
	if len(wanted) == 0 {
		return 0, nil
	}
	scans, err := a.planAllScans(ctx, stream, wanted)
	if err != nil {
		return 0, err
	}
	for _, scan := range slices.Backward(scans) {
		if !scan.exists() { // only the oldest scan can lack a segment
			return erased, checkHole(stream, f, spans, evtid.ID{}, scan.ids().To)
		}
		s, err := a.open(ctx, f, scan.listedSegment)
		if err != nil {
			return erased, err
		}
		if err := checkHole(stream, f, spans, s.Last, scan.ids().To); err != nil {
			return erased, err
		}
		n, err := a.remove(ctx, s, q)
		if err != nil {
			return erased, err
		}
		erased += n
	}
	return erased, nil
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
