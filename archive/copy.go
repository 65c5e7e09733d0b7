package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/atomicids"
)

// copyBytes is about how many bytes of records Copy appends at a time.
const copyBytes = 2 << 20

// recordBytes is about the size of a record without fields.
const recordBytes = 64

// Copy appends to dst the records of a stream that src has above dst's watermark.
// If it is interrupted, the next one continues where it stopped. progress is called
// after each append with the number of records copied so far and dst's watermark;
// it may be nil.
//
// An empty dst also gets the [Floor] of src. Copy never removes records from dst: if dst ends
// below that floor, deleted records become a stored gap, and dropped ones are a [*FloorError].
//
// The error wraps [ErrConflict] if dst ends with a record that src does not have:
// the two are not copies of one stream.
func Copy(ctx context.Context, dst, src Archive, stream evtlog.StreamName, progress func(copied int, w evtid.ID)) error {
	w, dstErr := dst.Watermark(ctx, stream)
	f, floorErr := src.Floor(ctx, stream)
	top, err := src.Watermark(ctx, stream)
	if err := cmp.Or(dstErr, floorErr, err); err != nil {
		return err
	}
	c := &copier{dst: dst, src: src, stream: stream, progress: progress, w: w, empty: w.IsZero()}
	if !c.empty {
		err = checkShared(ctx, dst, src, stream, evtid.Earlier(w, top))
	} else if !f.Deleted.IsZero() {
		c.w, err = f.Deleted, dst.Drop(ctx, stream, Floor{Deleted: f.Deleted})
	}
	if err == nil && f.Owner != 0 { // so that dst can continue the bucket of src
		err = dst.Drop(ctx, stream, Floor{Owner: f.Owner})
	}
	for err == nil && c.w.Less(top) {
		if err = c.records(ctx, top); err == nil {
			break
		}
		err = c.skip(ctx, err)
	}
	return err
}

// copier is one call of Copy.
type copier struct {
	dst, src Archive
	stream   evtlog.StreamName
	progress func(int, evtid.ID)
	// w is the watermark of dst. empty is true while dst has no record.
	w      evtid.ID
	empty  bool
	copied int
}

// records copies the records up to top, or up to the first error.
func (c *copier) records(ctx context.Context, top evtid.ID) error {
	var batch []evtlog.Record
	size := 0
	for r, err := range c.src.Read(ctx, c.stream, Range{After: c.w, To: top}) {
		if err != nil {
			return cmp.Or(c.append(ctx, batch), err)
		}
		batch = append(batch, r)
		size += recordBytes + evtlog.Size(r.Fields)
		if size >= copyBytes {
			n := atomicids.Whole(c.w, batch)
			if err := c.append(ctx, batch[:n]); err != nil {
				return err
			}
			batch, size = slices.Delete(batch, 0, n), 0
		}
	}
	return c.append(ctx, batch)
}

func (c *copier) append(ctx context.Context, batch []evtlog.Record) (err error) {
	if len(batch) == 0 {
		return nil
	}
	if c.w, err = c.dst.Append(ctx, c.stream, c.w, batch); err != nil {
		return err
	}
	if c.copied, c.empty = c.copied+len(batch), false; c.progress != nil {
		c.progress(c.copied, c.w)
	}
	return nil
}

// skip notes in dst the records that err reports as missing in src. It returns any other error.
func (c *copier) skip(ctx context.Context, err error) error {
	first := c.w.Next()
	if gap, ok := errors.AsType[*evtlog.GapError](err); ok {
		c.w = gap.To
		return c.dst.Drop(ctx, c.stream, Floor{Lost: []Span{{first, c.w}}})
	}
	if e, ok := errors.AsType[*FloorError](err); ok && c.empty {
		c.w = e.Dropped
		e.Lost = slices.DeleteFunc(slices.Clone(e.Lost), func(s Span) bool { return e.Dropped.Less(s.First) })
		// The keys of the dropped records are unknown, so a read of any key must ask the bucket.
		return c.dst.Drop(ctx, c.stream, e.Floor, KeySpan{Span: Span{first, c.w}})
	}
	return err
}

// checkShared makes sure that both archives have the same record at id, the newest
// that both should have, unless it is below a floor.
func checkShared(ctx context.Context, a, b Archive, stream evtlog.StreamName, id evtid.ID) error {
	if id.IsZero() {
		return nil
	}
	var found [2]evtlog.Record
	for i, side := range []Archive{a, b} {
		f, err := side.Floor(ctx, stream)
		if err != nil || !f.Dropped.Less(id) {
			return err
		}
		for r, err := range side.Read(ctx, stream, Range{After: id.Prev(), To: id}) {
			if errors.Is(err, evtlog.ErrGap) {
				return nil
			}
			if err != nil {
				return err
			}
			found[i] = r
		}
	}
	if found[0].ID != id || found[1].ID != id || !slices.Equal(found[0].Fields, found[1].Fields) {
		return fmt.Errorf("archive: copy of %s: %w: the two archives differ at record %s, so they do not hold the same stream", stream, ErrConflict, id)
	}
	return nil
}
