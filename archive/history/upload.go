package history

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// uploadState caches the outcome of a stream's last upload, so that an idle stream causes no
// requests. The bucket extends to the ID uploaded, and contains no record at or below purged.
type uploadState struct{ uploaded, purged evtid.ID }

// Upload copies a stream's newly archived records to the bucket, drops records older than
// [Config.Local] from the underlying archive, and removes expired records from the bucket. If
// nothing has become due since the previous call, it does not contact the bucket. The runtime calls
// Upload periodically, so call it yourself only to upload immediately.
//
// A failed upload loses nothing and can be retried, because records are dropped only after their
// copy has been verified.
func (a *Archive) Upload(ctx context.Context, stream evtlog.StreamName) error {
	old, _ := evtid.Through(tier.Now(ctx).Add(-a.cfg.Local)) // zero before 1970
	w, err := a.Watermark(ctx, stream)
	if err != nil {
		return err
	}
	if err := a.uploadAndDrop(ctx, stream, w, old); err != nil {
		return a.wrap(err)
	}
	return a.wrap(a.uploadTombstones(ctx, stream))
}

// uploadAndDrop uploads the records up to the watermark w, purges deleted records from the bucket,
// and drops the records at or below old from the underlying archive.
func (a *Archive) uploadAndDrop(ctx context.Context, stream evtlog.StreamName, w, old evtid.ID) error {
	select {
	case a.uploadSlots <- struct{}{}:
		defer func() { <-a.uploadSlots }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	return a.withFloor(ctx, stream, func(f archive.Floor) error {
		due, err := a.newestLocal(ctx, stream, f, evtid.Earlier(old, w))
		if err != nil {
			return err
		}
		stored, _ := a.uploads.Load(stream)
		last, known := stored.(uploadState)
		mustPurge := last.purged.Less(f.Deleted)
		if known && last.uploaded == w && due.IsZero() && !mustPurge {
			return nil
		}
		defer a.usages.Delete(stream)
		err = a.uploadThrough(ctx, stream, f, w)
		if errors.Is(err, evtlog.ErrNoSpace) && mustPurge { // expiry makes room for the next attempt
			_, purgeErr := a.purge(ctx, stream, f)
			return errors.Join(err, purgeErr)
		}
		if err != nil {
			return err
		}
		if mustPurge {
			last.purged, err = a.purge(ctx, stream, f)
		}
		if err := errors.Join(err, a.dropVerified(ctx, stream, f, due)); err != nil {
			return err
		}
		a.uploads.Store(stream, uploadState{uploaded: w, purged: last.purged})
		return nil
	})
}

// newestLocal returns the highest ID at or below through that the underlying archive either stores
// or reports as a gap, or zero if there is none. through must not exceed the watermark.
func (a *Archive) newestLocal(ctx context.Context, stream evtlog.StreamName, f archive.Floor, through evtid.ID) (evtid.ID, error) {
	if f.Dropped.Less(through) {
		for r, err := range a.local.Read(ctx, stream, archive.Range{After: f.Dropped, To: through, AtLeast: through, Reverse: true}) {
			if gap := tier.AsGap(err); gap != nil {
				return evtid.Earlier(gap.To, through), nil
			}
			return r.ID, err
		}
	}
	return evtid.ID{}, nil
}

// continuesBucket reports whether last, the ID at which the bucket ends, is part of the archive's
// history. If not, the archive is an older copy or has diverged.
func (a *Archive) continuesBucket(ctx context.Context, stream evtlog.StreamName, f archive.Floor, last evtid.ID) (bool, error) {
	if !f.Dropped.Less(last) {
		return true, nil
	}
	w, err := a.Watermark(ctx, stream)
	if err != nil {
		return false, err
	}
	if w.Less(last) {
		return false, nil
	}
	id, err := a.newestLocal(ctx, stream, f, last)
	return id == last, err
}

// findNewest opens the stream's newest segment, and fails unless the archive continues that segment.
func (a *Archive) findNewest(ctx context.Context, stream evtlog.StreamName, f archive.Floor) (openSegment, error) {
	s, err := a.find(ctx, stream, f, evtid.Max)
	if err != nil {
		return s, err
	}
	ok, err := a.continuesBucket(ctx, stream, f, s.Last)
	if err != nil {
		return s, err
	}
	if !ok {
		return s, fmt.Errorf(`object %s ends at record %s, which is not in the archive; if the archive is outdated, run "evtlog restore" into an empty archive, and if two copies of it are running, stop one`, s.Name, s.Last)
	}
	return s, nil
}

// CheckStream returns an error unless the bucket is the one to which the archive uploads the stream.
// It writes nothing, so it also works if the bucket's disk is full.
func (a *Archive) CheckStream(ctx context.Context, stream evtlog.StreamName) error {
	if err := a.checkNotEmpty(ctx, stream); err != nil {
		return a.wrap(err)
	}
	return a.wrap(a.withFloor(ctx, stream, func(f archive.Floor) error {
		s, err := a.findNewest(ctx, stream, f)
		if err != nil {
			return err
		}
		return checkHole(stream, f, []archive.Span{{First: s.Last.Next(), Last: evtid.Max}}, s.Last, evtid.Max)
	}))
}

// uploadThrough extends the bucket until a listing shows that it reaches w.
func (a *Archive) uploadThrough(ctx context.Context, stream evtlog.StreamName, f archive.Floor, w evtid.ID) error {
	for {
		s, err := a.findNewest(ctx, stream, f)
		switch {
		case err != nil:
			return err
		case !s.Last.Less(w):
			return nil
		case f.Owner == 0:
			return a.chooseOwner(ctx, stream)
		}
		if err := a.extend(ctx, stream, s, f, w); err != nil {
			return err
		}
	}
}

// extend rewrites the segment s with additional records, up to at most the ID to. If s is closed,
// extend creates the following segment instead.
func (a *Archive) extend(ctx context.Context, stream evtlog.StreamName, s openSegment, f archive.Floor, to evtid.ID) (err error) {
	var records []evtlog.Record
	if s.Closed {
		footer := segment.Footer{Prev: s.Last, Last: s.Last, Owner: f.Owner}
		s = openSegment{archive.Object{Name: segment.Name(stream, s.Last)}, &segment.File{Footer: footer}}
	} else {
		records, err = s.Read(segment.Query{After: f.Deleted, To: evtid.Max})
		if err != nil {
			return err
		}
	}
	s.Deleted = evtid.Later(s.Deleted, f.Deleted)
	s.Last = evtid.Later(s.Last, s.Deleted)
	old := segment.SizeOfAll(records)
	added, err := a.collect(ctx, stream, &s.Footer, to, a.segmentBytes-old)
	if err != nil {
		return err
	}
	s.Closed = shouldClose(old, segment.SizeOfAll(added), a.segmentBytes)
	return a.put(ctx, s, append(records, added...))
}

// shouldClose decides whether a segment that had old bytes and gains added bytes should be closed.
// That is the case if the segment is full, if rewriting it costs too much for the little that is
// added, or if the stream is so busy that a single upload already makes a large object.
func shouldClose(old, added, limit int) bool {
	return old+added >= limit || old > max(limit/32, 16*added) || added >= limit/4
}

// collect reads about room bytes of the records after s.Last from the underlying archive. It
// advances s.Last past those records, and adds any gaps to s.Lost.
func (a *Archive) collect(ctx context.Context, stream evtlog.StreamName, s *segment.Footer, to evtid.ID, room int) (records []evtlog.Record, err error) {
	for s.Last.Less(to) {
		reached := to
		for r, err := range a.local.Read(ctx, stream, archive.Range{After: s.Last, To: to, AtLeast: to}) {
			if below, ok := errors.AsType[*archive.FloorError](err); ok {
				err = explainDropped(below, s.Last)
			}
			if gap := tier.AsGap(err); gap != nil {
				reached = evtid.Earlier(gap.To, to)
				s.Lost = append(s.Lost, archive.Span{First: gap.After.Next(), Last: reached})
				break
			}
			if err != nil {
				return nil, err
			}
			records = append(records, r)
			room -= segment.Size(r)
			if room <= 0 {
				s.Last = r.ID
				return records, nil
			}
		}
		s.Last = reached
	}
	return records, nil
}

// explainDropped returns the error for an upload that needs the records following after, although
// the archive has already dropped them. The result is a GapError if a restore has marked the
// records as lost, and otherwise reports a missing segment.
func explainDropped(e *archive.FloorError, after evtid.ID) error {
	if part, gap := tier.Clip(e.Stream, archive.Floor{Lost: e.Lost}, archive.Range{After: after, To: e.Dropped}); part.To == after {
		return gap
	}
	return missingSegmentError(e.Stream, after, e.Dropped)
}

// dropVerified raises Floor.Dropped to the ID to, one segment at a time, after downloading and
// verifying each segment's records. If a segment is missing, it is uploaded again.
func (a *Archive) dropVerified(ctx context.Context, stream evtlog.StreamName, f archive.Floor, to evtid.ID) error {
	for f.Dropped.Less(to) {
		s, err := a.find(ctx, stream, f, f.Dropped.Next())
		if err != nil {
			return err
		}
		if !f.Dropped.Less(s.Last) {
			if err := a.fillHole(ctx, stream, s, f); err != nil {
				return err
			}
			continue
		}
		if err := s.Verify(segment.Query{After: f.Dropped, To: to}); err != nil {
			return err
		}
		f.Dropped = evtid.Earlier(s.Last, to)
		if err := a.Drop(ctx, stream, archive.Floor{Dropped: f.Dropped}); err != nil {
			return err
		}
	}
	return nil
}

// fillHole uploads records that are missing between s and the next segment.
func (a *Archive) fillHole(ctx context.Context, stream evtlog.StreamName, s openSegment, f archive.Floor) error {
	end, err := a.holeEnd(ctx, stream, f.Dropped.Next())
	if err != nil {
		return err
	}
	if end == evtid.Max {
		return archive.ErrObjectChanged // uploadThrough has just seen a newer segment
	}
	return a.extend(ctx, stream, s, f, end)
}

// purge removes the records at or below f.Deleted from the bucket, and returns an ID up to which
// the bucket is now empty. Before deleting older segments, it writes f.Deleted into the segment
// that straddles that ID, so that a restore does not report the older segments as lost.
func (a *Archive) purge(ctx context.Context, stream evtlog.StreamName, f archive.Floor) (purged evtid.ID, err error) {
	deleted := f.Deleted
	list, err := a.list(ctx, stream, deleted.Next(), math.MaxInt)
	if err != nil {
		return deleted, err
	}
	if len(list) == 0 {
		return deleted, nil
	}
	s, err := a.open(ctx, f, list[len(list)-1])
	if err != nil {
		return purged, err
	}
	hasDataToPurge := len(list) > 1 || !deleted.Less(s.Oldest)
	if s.Deleted.Less(deleted) && hasDataToPurge {
		records, err := s.Read(segment.Query{After: deleted, To: evtid.Max})
		if err != nil {
			return purged, err
		}
		s.Deleted = deleted
		if err := a.put(ctx, s, records); err != nil {
			return purged, err
		}
	}
	for _, o := range list[:len(list)-1] {
		if err := a.store.Delete(ctx, o.Name); err != nil {
			return purged, err
		}
		tier.Progress(ctx, "deleted "+o.Name)
	}
	return evtid.Later(deleted, s.Oldest.Prev()), nil
}
