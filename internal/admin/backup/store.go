package backup

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Store is the source or the target of a copy: an archive, and the bucket below it.
type Store struct {
	// Archive has no bucket below it. The zero Store is a source without streams.
	Archive archive.Archive
	// Bucket is an s3:// URL, a directory that exists, or "" for none.
	Bucket string

	dryRun bool
}

// DryRun returns a target that stores nothing. Its archive reports the watermarks and floors that
// the writes would leave.
func (s Store) DryRun() Store {
	return Store{Archive: &dryArchive{Archive: s.Archive}, Bucket: s.Bucket, dryRun: true}
}

// Joined returns the archive with the bucket below it, if the store has one.
func (s Store) Joined() (archive.Archive, error) {
	if s.Bucket == "" {
		return s.Archive, nil
	}
	return s.history()
}

func (s Store) history() (*history.Archive, error) {
	if _, err := openBucket(s.Bucket); err != nil {
		return nil, err
	}
	return history.New(s.Archive, history.Config{Bucket: s.Bucket})
}

// bounds are the two ends of a stream in an archive.
type bounds struct {
	archive.Floor
	watermark evtid.ID
}

// isEmpty reports whether the stream has no record, in the archive or in its bucket.
func (b bounds) isEmpty() bool { return !b.HasRecords(b.watermark) }

// keeps reports whether an id is in the range that the archive reads without its bucket.
func (b bounds) keeps(id evtid.ID) bool {
	return evtid.Later(b.Deleted, b.Dropped).Less(id) && !b.watermark.Less(id)
}

func (s Store) bounds(ctx context.Context, stream evtlog.StreamName) (bounds, error) {
	if s.Archive == nil {
		return bounds{}, nil
	}
	f, err := s.Archive.Floor(ctx, stream)
	if err != nil {
		return bounds{}, err
	}
	w, err := s.Archive.Watermark(ctx, stream)
	return bounds{f, w}, err
}

// newest returns the newest record at or below an id, or the zero Record. The error wraps
// [evtlog.ErrUnreachable] if that record is in a bucket which the store does not have.
func (s Store) newest(ctx context.Context, stream evtlog.StreamName, to evtid.ID) (evtlog.Record, error) {
	joined, err := s.Joined()
	if err != nil {
		return evtlog.Record{}, err
	}
	for r, err := range tier.SkipGaps(ctx, joined, stream, archive.Range{To: to, AtLeast: to, Reverse: true}) {
		return r, err
	}
	return evtlog.Record{}, nil
}

// dryArchive stores nothing, but reports the watermarks and floors that its writes would leave.
type dryArchive struct {
	archive.Archive
	watermarks, floors sync.Map
}

func (d *dryArchive) Watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error) {
	if w, ok := d.watermarks.Load(stream); ok {
		return w.(evtid.ID), nil
	}
	return d.Archive.Watermark(ctx, stream)
}

func (d *dryArchive) Floor(ctx context.Context, stream evtlog.StreamName) (archive.Floor, error) {
	if f, ok := d.floors.Load(stream); ok {
		return f.(archive.Floor), nil
	}
	return d.Archive.Floor(ctx, stream)
}

func (d *dryArchive) Append(ctx context.Context, stream evtlog.StreamName, _ evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	d.watermarks.Store(stream, records[len(records)-1].ID)
	return d.Watermark(ctx, stream)
}

func (d *dryArchive) Drop(ctx context.Context, stream evtlog.StreamName, to archive.Floor, _ ...archive.KeySpan) error {
	f, floorErr := d.Floor(ctx, stream)
	w, err := d.Watermark(ctx, stream)
	f, _ = tier.RaiseFloor(f, to, w)
	d.floors.Store(stream, f)
	d.watermarks.Store(stream, evtid.Later(w, tier.FloorEnd(f)))
	return errors.Join(floorErr, err)
}

// maxRaces is how often an object is read again because an upload or an erasure has replaced it.
const maxRaces = 50

// errExpired is returned for an object that was deleted after it was listed.
var errExpired = errors.New("the object was deleted")

// objects reads the segments of a bucket while its archive is in use.
type objects struct {
	objectstore.Store
}

// openBucket creates no directory: an empty one would hide that a disk is not mounted.
func openBucket(location string) (objects, error) {
	if !strings.Contains(location, "://") {
		if _, err := os.Stat(location); err != nil {
			return objects{}, err
		}
	}
	store, err := objectstore.Open(location)
	return objects{store}, err
}

// list returns the segments in a folder, "" for all. A directory can have other files, and they can be secret.
func (b objects) list(ctx context.Context, folder string) ([]objectstore.Object, error) {
	list, err := b.List(ctx, folder, "", math.MaxInt)
	slices.Reverse(list) // the names begin with the newest
	return slices.DeleteFunc(list, func(o objectstore.Object) bool { return !isSegment(o.Name) }), err
}

func isSegment(name string) bool {
	_, _, ok := segment.ParseName(name)
	return ok
}

// withLatest calls read with an object, and again with each version that replaces it meanwhile.
func (b objects) withLatest(ctx context.Context, o objectstore.Object, read func(objectstore.Object) error) error {
	for range maxRaces {
		if err := read(o); !errors.Is(err, objectstore.ErrChanged) {
			return err
		}
		stream, _, _ := segment.ParseName(o.Name)
		list, err := b.List(ctx, segment.Folder(stream), o.Name[:len(o.Name)-1], 1)
		if err != nil {
			return err
		}
		if len(list) == 0 || list[0].Name != o.Name {
			return errExpired
		}
		o = list[0]
	}
	return fmt.Errorf("%s: %w; repeat the command", o.Name, objectstore.ErrChanged)
}

func (b objects) open(ctx context.Context, o objectstore.Object) (*segment.File, error) {
	return segment.Open(o.Name, o.Size, func(offset, n int64) ([]byte, error) { return b.Get(ctx, o, offset, n) })
}

// listedSegment is an object with its footer.
type listedSegment struct {
	objectstore.Object
	segment.Footer
}

// segments returns the segments of a stream in the bucket of a store, oldest first.
func (s Store) segments(ctx context.Context, stream evtlog.StreamName) (segments []listedSegment, err error) {
	if s.Bucket == "" {
		return nil, nil
	}
	b, err := openBucket(s.Bucket)
	if err != nil {
		return nil, err
	}
	list, err := b.list(ctx, segment.Folder(stream))
	if err != nil {
		return nil, fmt.Errorf("bucket %s: %w", s.Bucket, err)
	}
	for _, o := range list {
		err := b.withLatest(ctx, o, func(o objectstore.Object) error {
			file, err := b.open(ctx, o)
			if err == nil {
				segments = append(segments, listedSegment{o, file.Footer})
			}
			return err
		})
		if err != nil && !errors.Is(err, errExpired) {
			return nil, fmt.Errorf("bucket %s: %w", s.Bucket, err)
		}
	}
	return segments, nil
}

// newest returns the newest record of a query in ascending segments, or the zero Record.
func (b objects) newest(ctx context.Context, segments []listedSegment, q segment.Query) (evtlog.Record, error) {
	for _, s := range slices.Backward(segments) {
		if !s.Prev.Less(q.To) {
			continue
		}
		var records []evtlog.Record
		err := b.withLatest(ctx, s.Object, func(o objectstore.Object) error {
			file, err := b.open(ctx, o)
			if err != nil {
				return err
			}
			records, err = file.Read(q)
			return err
		})
		if err != nil {
			return evtlog.Record{}, err
		}
		if len(records) > 0 {
			return records[len(records)-1], nil
		}
	}
	return evtlog.Record{}, nil
}

// fetch returns the bytes of a segment without the records through deleted. A bucket loses them
// later than its archive.
func (b objects) fetch(ctx context.Context, o objectstore.Object, deleted evtid.ID) (data []byte, err error) {
	err = b.withLatest(ctx, o, func(o objectstore.Object) error {
		data, err = b.Get(ctx, o, 0, o.Size)
		return err
	})
	if err != nil || deleted.IsZero() {
		return data, err
	}
	s, err := segment.Open(o.Name, int64(len(data)), func(offset, n int64) ([]byte, error) { return data[offset:][:n], nil })
	if err != nil {
		return nil, err
	}
	if s.Oldest.IsZero() || deleted.Less(s.Oldest) {
		return data, nil
	}
	records, err := s.Read(segment.Query{After: deleted, To: evtid.Max})
	if err != nil {
		return nil, err
	}
	s.Deleted = deleted
	return segment.Encode(s.Footer, records)
}
