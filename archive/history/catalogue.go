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

// A listedSegment is a segment (one Parquet file) as it appears in a bucket listing. Its name
// reveals that it starts after the ID prev, but only its footer tells where it ends.
type listedSegment struct {
	archive.Object
	prev evtid.ID
}

// An openSegment is a segment whose footer has been read. An empty ETag means that the segment has
// not been written yet.
type openSegment struct {
	archive.Object
	*segment.File
}

// list returns the newest segments that start before the ID below, ordered oldest first. It stops
// listing once it has found limit segments, and ignores objects that are not segments.
func (a *Archive) list(ctx context.Context, stream evtlog.StreamName, below evtid.ID, limit int) (list []listedSegment, err error) {
	for after, more := segment.Name(stream, below), true; more && len(list) < limit; {
		objects, err := a.store.List(ctx, segment.Folder(stream), after, limit)
		if err != nil {
			return nil, err
		}
		for _, o := range objects {
			if _, prev, ok := segment.ParseName(o.Name); ok {
				list = append(list, listedSegment{o, prev})
			}
			after = o.Name
		}
		more = len(objects) == limit
	}
	slices.Reverse(list)
	return list, nil
}

// listingSize returns the most objects to list in the hope of saving further listings. S3 returns
// 1,000 objects for one request. In a directory a listing is cheap, but each listed file must be opened.
func (a *Archive) listingSize() int {
	if objectstore.IsURL(a.cfg.Bucket) {
		return 1000
	}
	return 1
}

func (a *Archive) listAll(ctx context.Context, stream evtlog.StreamName) ([]listedSegment, error) {
	return a.list(ctx, stream, evtid.Max, math.MaxInt)
}

// open reads the footer of a segment. The error wraps [evtlog.ErrUnreachable] if the segment
// does not belong to the archive with this floor.
func (a *Archive) open(ctx context.Context, f archive.Floor, o listedSegment) (openSegment, error) {
	s, err := a.openAnyOwner(ctx, o)
	if err != nil {
		return s, err
	}
	return s, checkOwner(s, f)
}

// openAnyOwner is like open, but does not check which archive wrote the segment.
func (a *Archive) openAnyOwner(ctx context.Context, o listedSegment) (openSegment, error) {
	f, err := segment.Open(o.Name, o.Size, a.rangeReader(ctx, o.Object))
	return openSegment{o.Object, f}, err
}

// openCached is like open, but uses the footer cache. Uploads must not use it, because they have to
// verify the stored object.
func (a *Archive) openCached(ctx context.Context, f archive.Floor, o listedSegment) (openSegment, error) {
	file, err := a.footers.get(ctx, o.Object, func() (*segment.File, int, error) {
		s, err := a.openAnyOwner(ctx, o)
		if err != nil {
			return nil, 0, err
		}
		return s.With(nil), s.FooterBytes(), nil
	})
	if err != nil {
		return openSegment{}, err
	}
	s := openSegment{o.Object, file.With(a.rangeReader(ctx, o.Object))}
	return s, checkOwner(s, f)
}

// rangeReader returns a function that downloads byte ranges of o.
func (a *Archive) rangeReader(ctx context.Context, o archive.Object) func(offset, n int64) ([]byte, error) {
	return func(offset, n int64) ([]byte, error) {
		if n == 0 {
			return nil, nil
		}
		return a.store.Get(ctx, o, offset, n)
	}
}

// covers reports whether id lies within the segment and has not been deleted from it.
func (s openSegment) covers(id evtid.ID) bool {
	return s.Prev.Less(id) && s.Deleted.Less(id) && !s.Last.Less(id)
}

// clip returns the part of r that the segment covers.
func (s openSegment) clip(r archive.Range) archive.Range {
	return overlap(r, evtid.Later(s.Prev, s.Deleted), s.Last)
}

// overlap returns the part of a range with after < id <= to. It is empty unless After < To.
func overlap(r archive.Range, after, to evtid.ID) archive.Range {
	r.After, r.To = evtid.Later(r.After, after), evtid.Earlier(r.To, to)
	return r
}

// find opens the newest segment that starts before id. If there is none, find returns a closed
// placeholder that ends at the zero ID, so that an upload creates the first segment.
func (a *Archive) find(ctx context.Context, stream evtlog.StreamName, f archive.Floor, id evtid.ID) (openSegment, error) {
	list, err := a.list(ctx, stream, id, 1)
	placeholder := openSegment{File: &segment.File{Footer: segment.Footer{Closed: true}}}
	if err != nil {
		return placeholder, err
	}
	if len(list) == 0 {
		return placeholder, nil
	}
	return a.open(ctx, f, list[0])
}

// holeEnd returns the last ID of the hole around id, or evtid.Max if no segment follows. A hole is
// a range of IDs that no segment covers.
func (a *Archive) holeEnd(ctx context.Context, stream evtlog.StreamName, id evtid.ID) (evtid.ID, error) {
	list, err := a.listAll(ctx, stream)
	for _, o := range list {
		if !o.prev.Less(id) {
			return o.prev, nil
		}
	}
	return evtid.Max, err
}

// holeError returns an error that describes the hole around the ID at, clipped to r. before is the
// last ID of the preceding segment, or zero.
func (a *Archive) holeError(ctx context.Context, stream evtlog.StreamName, r archive.Range, before, at evtid.ID) error {
	end, err := a.holeEnd(ctx, stream, at)
	if err != nil {
		return err
	}
	hole := overlap(r, evtid.Earlier(before, at.Prev()), end)
	return missingSegmentError(stream, hole.After, hole.To)
}

// missingSegmentError reports that the records with after < ID <= to are in neither the archive nor
// the bucket.
func missingSegmentError(stream evtlog.StreamName, after, to evtid.ID) error {
	return &evtlog.UnreachableError{Stream: stream, After: after, To: to, Reason: tier.ReasonMissingObject}
}

// put writes records as the new content of s. It fails with archive.ErrObjectChanged if the object
// has changed since it was opened.
func (a *Archive) put(ctx context.Context, s openSegment, records []evtlog.Record) error {
	if !a.probePassed.Load() {
		if err := objectstore.Probe(ctx, a.store); err != nil {
			return err
		}
		a.probePassed.Store(true)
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

// Streams returns the sorted names of all streams in the bucket. It costs up to one listing per stream.
// The names include results of [evtlog.StreamName.Tombstones].
func (a *Archive) Streams(ctx context.Context) (streams []evtlog.StreamName, err error) {
	for after, more := "", true; more; {
		objects, err := a.store.List(ctx, "", after, a.listingSize())
		if err != nil {
			return nil, a.wrap(err)
		}
		for _, o := range objects {
			after = o.Name
			if stream, _, ok := segment.ParseName(o.Name); ok {
				streams = append(streams, stream)
				after = segment.Name(stream, evtid.ID{}) // skips the stream's other segments
			}
		}
		more = len(objects) == a.listingSize()
	}
	slices.Sort(streams)
	return slices.Compact(streams), nil
}

// Uploaded returns the ID up to which, inclusively, a stream has been uploaded to the bucket, or
// the zero ID before the first upload. The error wraps [evtlog.ErrUnreachable] if the stream's
// newest object belongs to another archive.
func (a *Archive) Uploaded(ctx context.Context, stream evtlog.StreamName) (last evtid.ID, err error) {
	err = a.withFloor(ctx, stream, func(f archive.Floor) error {
		s, err := a.find(ctx, stream, f, evtid.Max)
		if err != nil {
			return err
		}
		last = s.Last
		return nil
	})
	return last, a.wrap(err)
}

// cachedUsage is a result of Usage and the time at which it was last validated.
type cachedUsage struct {
	archive.BucketUsage
	at time.Time
}

// Usage returns the size and ID range of a stream's objects in the bucket. Measuring costs a
// listing and usually two small requests, so the result is cached for [Config.UploadEvery], and
// beyond that while the stream is idle. An upload or erasure through this Archive invalidates the
// cached result.
func (a *Archive) Usage(ctx context.Context, stream evtlog.StreamName) (archive.BucketUsage, error) {
	stored, ok := a.usages.Load(stream)
	known, _ := stored.(cachedUsage)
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
	if err != nil {
		return u, a.wrap(err)
	}
	a.usages.Store(stream, cachedUsage{u, time.Now()})
	return u, nil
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
