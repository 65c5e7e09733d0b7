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

// Store is the source or target of a copy: an archive and the bucket that holds its older records.
// The zero Store is an empty source.
type Store struct {
	// Archive is the archive file or cluster, not wrapped with its bucket.
	Archive archive.Archive
	// Bucket is an s3:// URL, a directory that exists, or "" for none.
	Bucket string
	// S3 is required if the bucket is in S3.
	S3 archive.S3Opener

	dryRun bool
}

// DryRun returns a target that stores nothing. Its archive reports the watermarks and floors that
// the writes would leave.
func (s Store) DryRun() Store {
	return Store{Archive: &dryArchive{Archive: s.Archive}, Bucket: s.Bucket, S3: s.S3, dryRun: true}
}

// Tiered returns an archive that reads from both Archive and Bucket. Without a bucket it returns
// Archive.
func (s Store) Tiered() (archive.Archive, error) {
	if s.Bucket == "" {
		return s.Archive, nil
	}
	return s.history()
}

func (s Store) history() (*history.Archive, error) {
	if _, err := openBucket(s.Bucket, s.S3); err != nil {
		return nil, err
	}
	return history.New(s.Archive, history.Config{Bucket: s.Bucket, S3: s.S3})
}

// bounds describes both ends of an archived stream: its floor and the ID of its newest record.
type bounds struct {
	archive.Floor
	watermark evtid.ID
}

// isEmpty reports whether the stream has no record, in the archive or in its bucket.
func (b bounds) isEmpty() bool { return !b.HasRecords(b.watermark) }

// inArchive reports whether id is in the range that the archive can read without its bucket.
func (b bounds) inArchive(id evtid.ID) bool {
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

// newest returns the newest record at or below an ID that is not skipped, or the zero Record. The error wraps
// [evtlog.ErrUnreachable] if that record is in a bucket which the store does not have.
func (s Store) newest(ctx context.Context, stream evtlog.StreamName, to evtid.ID, skip func(evtlog.Record) bool) (evtlog.Record, error) {
	tiered, err := s.Tiered()
	if err != nil {
		return evtlog.Record{}, err
	}
	for r, err := range tier.SkipGaps(ctx, tiered, stream, archive.Range{To: to, AtLeast: to, Reverse: true}) {
		if err == nil && skip(r) {
			continue
		}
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

func (d *dryArchive) Forget(context.Context, evtlog.StreamName, map[string]evtid.ID) error {
	return nil
}

// maxReadAttempts limits the attempts to read data that is being replaced concurrently, for example
// by an upload or an erasure.
const maxReadAttempts = 50

// errExpired is returned for an object that was deleted after it was listed.
var errExpired = errors.New("the object was deleted")

// bucketReader reads the segments of a bucket while its archive is in use.
type bucketReader struct {
	archive.ObjectStore
}

// openBucket opens an existing bucket. It does not create a missing directory, because that would
// hide an unmounted disk.
func openBucket(location string, openS3 archive.S3Opener) (bucketReader, error) {
	if !strings.Contains(location, "://") {
		if _, err := os.Stat(location); err != nil {
			return bucketReader{}, err
		}
	}
	store, err := objectstore.Open(location, openS3)
	return bucketReader{store}, err
}

// list returns the segments in folder, or in the whole bucket if folder is empty. It skips other
// files, which may be private and must not end up in a backup.
func (b bucketReader) list(ctx context.Context, folder string) ([]archive.Object, error) {
	list, err := b.List(ctx, folder, "", math.MaxInt)
	slices.Reverse(list) // names sort newest first
	return slices.DeleteFunc(list, func(o archive.Object) bool { return !isSegment(o.Name) }), err
}

func isSegment(name string) bool {
	_, _, ok := segment.ParseName(name)
	return ok
}

// withLatest calls read with o, and retries with the new version if the object has been replaced.
// It returns errExpired if the object has been deleted.
func (b bucketReader) withLatest(ctx context.Context, o archive.Object, read func(archive.Object) error) error {
	for range maxReadAttempts {
		if err := read(o); !errors.Is(err, archive.ErrObjectChanged) {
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
	return fmt.Errorf("cannot read %s: %w; run the command again", o.Name, archive.ErrObjectChanged)
}

func (b bucketReader) open(ctx context.Context, o archive.Object) (*segment.File, error) {
	return segment.Open(o.Name, o.Size, func(offset, n int64) ([]byte, error) { return b.Get(ctx, o, offset, n) })
}

// listedSegment is an object with its footer.
type listedSegment struct {
	archive.Object
	segment.Footer
}

// segments returns the segments of a stream in the bucket of a store, oldest first.
func (s Store) segments(ctx context.Context, stream evtlog.StreamName) (segments []listedSegment, err error) {
	if s.Bucket == "" {
		return nil, nil
	}
	b, err := openBucket(s.Bucket, s.S3)
	if err != nil {
		return nil, err
	}
	list, err := b.list(ctx, segment.Folder(stream))
	if err != nil {
		return nil, fmt.Errorf("bucket %s: %w", s.Bucket, err)
	}
	for _, o := range list {
		err := b.withLatest(ctx, o, func(o archive.Object) error {
			file, err := b.open(ctx, o)
			if err != nil {
				return err
			}
			segments = append(segments, listedSegment{o, file.Footer})
			return nil
		})
		if err != nil && !errors.Is(err, errExpired) {
			return nil, fmt.Errorf("bucket %s: %w", s.Bucket, err)
		}
	}
	return segments, nil
}

// newest returns the newest record that matches q, or the zero Record. segments must be sorted
// oldest first.
func (b bucketReader) newest(ctx context.Context, segments []listedSegment, q segment.Query) (evtlog.Record, error) {
	for _, s := range slices.Backward(segments) {
		if !s.Prev.Less(q.To) {
			continue
		}
		records, err := b.read(ctx, s.Object, q)
		if err != nil {
			return evtlog.Record{}, err
		}
		records = slices.DeleteFunc(records, func(r evtlog.Record) bool { return tier.Contains(s.Lost, r.ID) })
		if len(records) > 0 {
			return records[len(records)-1], nil
		}
	}
	return evtlog.Record{}, nil
}

// read returns the records of a segment that match q.
func (b bucketReader) read(ctx context.Context, o archive.Object, q segment.Query) (records []evtlog.Record, err error) {
	err = b.withLatest(ctx, o, func(o archive.Object) error {
		file, err := b.open(ctx, o)
		if err != nil {
			return err
		}
		records, err = file.Read(q)
		return err
	})
	return records, err
}

// fetch downloads a segment and removes the records up to and including the ID deleted. This is
// needed because a deletion reaches the bucket later than the archive.
func (b bucketReader) fetch(ctx context.Context, o archive.Object, deleted evtid.ID) (data []byte, err error) {
	err = b.withLatest(ctx, o, func(o archive.Object) error {
		data, err = b.Get(ctx, o, 0, o.Size)
		return err
	})
	if err != nil {
		return data, err
	}
	if deleted.IsZero() {
		return data, nil
	}
	s, err := openFetched(o.Name, data)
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
