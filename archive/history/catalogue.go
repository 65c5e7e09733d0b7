package history

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// listed is a segment in a listing. It begins after prev.
type listed struct {
	objectstore.Object
	prev evtid.ID
}

// opened is a segment whose footer was read. With an empty ETag it does not exist yet.
type opened struct {
	objectstore.Object
	*segment.File
}

// list returns the newest segments that begin below an id, oldest first. It skips other objects.
func (a *Archive) list(ctx context.Context, stream evtlog.StreamName, below evtid.ID, limit int) (list []listed, err error) {
	for after, more := segment.Name(stream, below), true; more && len(list) < limit; {
		objects, err := a.store.List(ctx, segment.Folder(stream), after, limit)
		if err != nil {
			return nil, err
		}
		for _, o := range objects {
			if _, prev, ok := segment.ParseName(o.Name); ok {
				list = append(list, listed{o, prev})
			}
			after = o.Name
		}
		more = len(objects) == limit
	}
	slices.Reverse(list)
	return list, nil
}

func (a *Archive) listAll(ctx context.Context, stream evtlog.StreamName) ([]listed, error) {
	return a.list(ctx, stream, evtid.Max, math.MaxInt)
}

// open reads the footer of a segment. The error wraps [evtlog.ErrUnreachable] if the segment
// does not belong to the archive with this floor.
func (a *Archive) open(ctx context.Context, f archive.Floor, o listed) (opened, error) {
	s, err := a.openAny(ctx, o)
	if err != nil {
		return s, err
	}
	return s, checkOwner(s, f)
}

// openAny is open for a segment of any archive. Only a restore may accept one.
func (a *Archive) openAny(ctx context.Context, o listed) (opened, error) {
	f, err := segment.Open(o.Name, o.Size, a.getter(ctx, o.Object))
	return opened{o.Object, f}, err
}

// openCached is open for readers. An upload does not use it, because it has to see the object itself.
func (a *Archive) openCached(ctx context.Context, f archive.Floor, o listed) (opened, error) {
	file, err := a.footers.get(ctx, o.Object, func() (*segment.File, int, error) {
		s, err := a.openAny(ctx, o)
		if err != nil {
			return nil, 0, err
		}
		return s.With(nil), s.FooterBytes(), nil
	})
	if err != nil {
		return opened{}, err
	}
	s := opened{o.Object, file.With(a.getter(ctx, o.Object))}
	return s, checkOwner(s, f)
}

// getter returns the function with which a segment fetches its bytes.
func (a *Archive) getter(ctx context.Context, o objectstore.Object) func(offset, n int64) ([]byte, error) {
	return func(offset, n int64) ([]byte, error) {
		if n == 0 {
			return nil, nil
		}
		return a.store.Get(ctx, o, offset, n)
	}
}

// has reports whether a segment covers an id that it has not deleted.
func (s opened) has(id evtid.ID) bool {
	return s.Prev.Less(id) && s.Deleted.Less(id) && !s.Last.Less(id)
}

// clip returns the part of a range that a segment has.
func (s opened) clip(r archive.Range) archive.Range {
	return overlap(r, evtid.Later(s.Prev, s.Deleted), s.Last)
}

// overlap returns the part of a range with after < id <= to. It is empty unless After < To.
func overlap(r archive.Range, after, to evtid.ID) archive.Range {
	r.After, r.To = evtid.Later(r.After, after), evtid.Earlier(r.To, to)
	return r
}

// find opens the newest segment that begins below an id. Without one, it returns a closed segment
// that ends at the zero ID.
func (a *Archive) find(ctx context.Context, stream evtlog.StreamName, f archive.Floor, id evtid.ID) (opened, error) {
	list, err := a.list(ctx, stream, id, 1)
	if err != nil || len(list) == 0 {
		return opened{File: &segment.File{Footer: segment.Footer{Closed: true}}}, err
	}
	return a.open(ctx, f, list[0])
}

// holeEnd returns the last id before the next segment, for an id that no segment covers.
func (a *Archive) holeEnd(ctx context.Context, stream evtlog.StreamName, id evtid.ID) (evtid.ID, error) {
	list, err := a.listAll(ctx, stream)
	for _, o := range list {
		if !o.prev.Less(id) {
			return o.prev, nil
		}
	}
	return evtid.Max, err
}

// missing returns the error for the hole around the id at, as far as it lies within r. before is
// the end of the segment below at, or the zero ID.
func (a *Archive) missing(ctx context.Context, stream evtlog.StreamName, r archive.Range, before, at evtid.ID) error {
	end, err := a.holeEnd(ctx, stream, at)
	if err != nil {
		return err
	}
	hole := overlap(r, evtid.Earlier(before, at.Prev()), end)
	return absent(stream, hole.After, hole.To)
}

// absent returns the error for dropped records with after < id <= to that no segment has.
func absent(stream evtlog.StreamName, after, to evtid.ID) error {
	return &evtlog.UnreachableError{Stream: stream, After: after, To: to,
		Reason: "their object is not in the bucket; connect the right bucket, put the object back, or accept the loss with evtlog restore"}
}

// put replaces the version of a segment that was opened.
func (a *Archive) put(ctx context.Context, s opened, records []evtlog.Record) error {
	if !a.probed.Load() {
		if err := objectstore.Probe(ctx, a.store); err != nil {
			return err
		}
		a.probed.Store(true)
	}
	data, err := segment.Encode(s.Footer, records)
	if err != nil {
		return err
	}
	if err := a.store.Put(ctx, s.Object, data); err != nil {
		return err
	}
	tier.Progress(ctx, fmt.Sprintf("wrote %s, %d records", s.Name, len(records)))
	return nil
}

// Streams returns the streams that the bucket has, sorted. It lists every object.
func (a *Archive) Streams(ctx context.Context) (streams []evtlog.StreamName, err error) {
	objects, err := a.store.List(ctx, "", "", math.MaxInt)
	for _, o := range objects {
		if stream, _, ok := segment.ParseName(o.Name); ok {
			streams = append(streams, stream)
		}
	}
	slices.Sort(streams)
	return slices.Compact(streams), a.wrap(err)
}

// Uploaded returns the id up to which the bucket has the records of a stream, or the zero ID. The error wraps
// [evtlog.ErrUnreachable] if the newest object is another archive's.
func (a *Archive) Uploaded(ctx context.Context, stream evtlog.StreamName) (last evtid.ID, err error) {
	err = a.withFloor(ctx, stream, func(f archive.Floor) error {
		s, err := a.find(ctx, stream, f, evtid.Max)
		if err == nil {
			last = s.Last
		}
		return err
	})
	return last, a.wrap(err)
}

// timedUsage is a result of Usage, and the time of the call.
type timedUsage struct {
	archive.BucketUsage
	at time.Time
}

// Usage returns the size and the range of a stream in the bucket. It costs a listing and two small
// requests. The result is reused for [Config.UploadEvery], and for as long as the stream is idle,
// unless this process changes the bucket.
func (a *Archive) Usage(ctx context.Context, stream evtlog.StreamName) (archive.BucketUsage, error) {
	stored, ok := a.usages.Load(stream)
	known, _ := stored.(timedUsage)
	if time.Since(known.at) < a.cfg.UploadEvery {
		return known.BucketUsage, nil
	}
	u := archive.BucketUsage{Location: a.cfg.Bucket}
	w, err := a.Watermark(ctx, stream)
	if err != nil {
		return u, err
	}
	err = a.withFloor(ctx, stream, func(f archive.Floor) (err error) {
		u = known.BucketUsage
		hasExpired := !u.Oldest.IsZero() && !f.Deleted.Less(u.Oldest)
		if !ok || u.Last != w || hasExpired {
			u, err = a.measure(ctx, stream, f)
		}
		return err
	})
	if err == nil {
		a.usages.Store(stream, timedUsage{u, time.Now()})
	}
	return u, a.wrap(err)
}

func (a *Archive) measure(ctx context.Context, stream evtlog.StreamName, f archive.Floor) (archive.BucketUsage, error) {
	list, err := a.listAll(ctx, stream)
	u := archive.BucketUsage{Location: a.cfg.Bucket, Objects: len(list)}
	for i, o := range list {
		u.Bytes += o.Size
		if !u.Oldest.IsZero() && i < len(list)-1 {
			continue
		}
		s, err := a.open(ctx, f, o)
		if err != nil {
			return u, err
		}
		u.Oldest = cmp.Or(u.Oldest, s.Oldest)
		u.Last = s.Last
	}
	return u, err
}
