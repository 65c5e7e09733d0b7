package history

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// uploadState is the state in which Upload left a stream: the bucket reaches to uploaded, and has no
// record at or below purged. It only saves requests.
type uploadState struct{ uploaded, purged evtid.ID }

// Upload copies the archived records that the bucket lacks, drops those older than [Config.Local]
// from the archive, and removes expired ones from the bucket. If none of this is due, it sends no
// request to the bucket. The runtime calls it; call it yourself to upload at once.
//
// After an error, the archive has every record that is not safely in the bucket. Call it again.
func (a *Archive) Upload(ctx context.Context, stream evtlog.StreamName) error {
	old, _ := evtid.Through(time.Now().Add(-a.cfg.Local)) // zero before 1970
	w, err := a.Watermark(ctx, stream)
	if err != nil {
		return err
	}
	return a.wrap(a.uploadAndDrop(ctx, stream, w, old))
}

// uploadAndDrop uploads through the watermark w, and drops through old.
func (a *Archive) uploadAndDrop(ctx context.Context, stream evtlog.StreamName, w, old evtid.ID) error {
	select {
	case a.writing <- struct{}{}:
		defer func() { <-a.writing }()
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
		if err := a.uploadThrough(ctx, stream, f, w); err != nil {
			return err
		}
		if mustPurge {
			last.purged, err = a.purge(ctx, stream, f)
		}
		if err := errors.Join(err, a.drop(ctx, stream, f, due)); err != nil {
			return err
		}
		a.uploads.Store(stream, uploadState{uploaded: w, purged: last.purged})
		return nil
	})
}

// newestLocal returns the newest id at or below through that the archive itself has, as a record or
// in a stored gap, or the zero ID. through is at most the watermark.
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

// continues reports whether the archive has passed through last, the end of the bucket.
func (a *Archive) continues(ctx context.Context, stream evtlog.StreamName, f archive.Floor, last evtid.ID) (bool, error) {
	if !f.Dropped.Less(last) {
		return true, nil
	}
	w, err := a.Watermark(ctx, stream)
	if err != nil || w.Less(last) {
		return false, err
	}
	id, err := a.newestLocal(ctx, stream, f, last)
	return id == last, err
}

// uploadThrough extends the bucket until a listing shows that it reaches w.
func (a *Archive) uploadThrough(ctx context.Context, stream evtlog.StreamName, f archive.Floor, w evtid.ID) error {
	for {
		s, err := a.find(ctx, stream, f, evtid.Max)
		if err != nil {
			return err
		}
		ok, err := a.continues(ctx, stream, f, s.Last)
		switch {
		case err != nil:
			return err
		case !ok:
			return fmt.Errorf("%s ends at %s, which the archive does not have; if it is an older copy, run evtlog restore into an empty one; if two copies are in use, stop one", s.Name, s.Last)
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

// extend writes a segment again with more records, at most through to. After a closed one it
// creates the next.
func (a *Archive) extend(ctx context.Context, stream evtlog.StreamName, s opened, f archive.Floor, to evtid.ID) (err error) {
	var records []evtlog.Record
	if s.Closed {
		footer := segment.Footer{Prev: s.Last, Last: s.Last, Owner: f.Owner}
		s = opened{objectstore.Object{Name: segment.Name(stream, s.Last)}, &segment.File{Footer: footer}}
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
	s.Closed = closes(old, segment.SizeOfAll(added), a.segmentBytes)
	return a.put(ctx, s, append(records, added...))
}

// closes reports whether a segment is full, or too large to be written again for so few records. A
// stream that adds a quarter of a segment at once has large objects without that work.
func closes(old, added, limit int) bool {
	return old+added >= limit || old > max(limit/32, 16*added) || added >= limit/4
}

// collect returns about room bytes of the archive's records above s.Last. It advances s over them,
// and over stored gaps.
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

// explainDropped returns the error for the records above after, which have left the archive and are
// not in the bucket. That is their stored gap, if a restore has made one.
func explainDropped(e *archive.FloorError, after evtid.ID) error {
	if part, gap := tier.Clip(e.Stream, archive.Floor{Lost: e.Lost}, archive.Range{After: after, To: e.Dropped}); part.To == after {
		return gap
	}
	return absent(e.Stream, after, e.Dropped)
}

// drop raises the archive's floor to an uploaded id, one verified segment at a time. It uploads a
// missing segment again.
func (a *Archive) drop(ctx context.Context, stream evtlog.StreamName, f archive.Floor, to evtid.ID) error {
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
func (a *Archive) fillHole(ctx context.Context, stream evtlog.StreamName, s opened, f archive.Floor) error {
	end, err := a.holeEnd(ctx, stream, f.Dropped.Next())
	if err != nil {
		return err
	}
	if end == evtid.Max {
		return objectstore.ErrChanged // uploadThrough has just seen a newer segment
	}
	return a.extend(ctx, stream, s, f, end)
}

// purge removes the records at or below f.Deleted, and returns an id up to which the bucket has none.
// It first notes f.Deleted in the segment across it, so that a restore does not miss the older ones.
func (a *Archive) purge(ctx context.Context, stream evtlog.StreamName, f archive.Floor) (purged evtid.ID, err error) {
	deleted := f.Deleted
	list, err := a.list(ctx, stream, deleted.Next(), math.MaxInt)
	if err != nil || len(list) == 0 {
		return deleted, err
	}
	s, err := a.open(ctx, f, list[len(list)-1])
	if err != nil {
		return purged, err
	}
	if s.Deleted.Less(deleted) && (len(list) > 1 || !deleted.Less(s.Oldest)) {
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
