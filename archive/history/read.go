package history

import (
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// A read uses the underlying archive until that reports dropped records, and fetches those from the
// bucket in rounds. Each round lists the segments (Parquet files) that contain the next IDs, and
// yields their records one stripe at a time while later stripes are prefetched. See segment.Stripe.

// spansPerRound is the number of key index spans that one round of a read by key handles.
const spansPerRound = 1024

// Read yields the records in r, as specified by [archive.Archive]. It reads recent records from the
// underlying archive, and older records from the bucket. The read fails with [archive.ErrCorrupt]
// if an object is damaged, and with [evtlog.ErrUnreachable] if an object is missing or belongs to
// another archive. A read by key also yields the records that a repair has kept inside a lost span.
func (a *Archive) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		read := reader{Archive: a, stream: stream, rest: r, yield: yield}
		for !read.done {
			err := read.fromArchive(ctx)
			if below, ok := errors.AsType[*archive.FloorError](err); ok {
				err = read.fromBucket(ctx, below.Dropped)
			}
			if err != nil {
				yield(evtlog.Record{}, err)
				return
			}
		}
	}
}

// A reader holds the state of one call of Read. rest is the range that remains to be read.
type reader struct {
	*Archive
	stream   evtlog.StreamName
	rest     archive.Range
	yield    func(evtlog.Record, error) bool
	done     bool
	progress progress
}

// advance removes the IDs with after < ID <= to from the remaining range.
func (r *reader) advance(after, to evtid.ID) { r.rest, r.done = r.rest.Rest(after, to) }

func (r *reader) fromArchive(ctx context.Context) error {
	for rec, err := range r.local.Read(ctx, r.stream, r.rest) {
		if err != nil {
			return err
		}
		r.advance(rec.ID.Prev(), rec.ID)
		if !r.yield(rec, nil) || r.done {
			break
		}
	}
	r.done = true
	return nil
}

// fromBucket performs one round for the remaining IDs at or below dropped, which have left the
// underlying archive.
func (r *reader) fromBucket(ctx context.Context, dropped evtid.ID) error {
	if r.rest.To.IsZero() {
		w, err := r.Watermark(ctx, r.stream)
		if err != nil {
			return err
		}
		r.rest.To = w
	}
	return r.withFloor(ctx, r.stream, func(f archive.Floor) error {
		cold := overlap(r.rest, evtid.ID{}, dropped)
		f.Dropped = f.Deleted
		ids, end := tier.Clip(r.stream, f, cold)
		if ids.After.Less(ids.To) {
			return r.readRound(ctx, f, ids)
		}
		if end == nil {
			r.advance(cold.After, evtid.Later(cold.To, f.Deleted))
		}
		if gap := tier.AsGap(end); gap != nil && r.rest.Key != "" {
			return r.readInGap(ctx, f, gap)
		}
		return end
	})
}

// readInGap continues a read by key inside a gap, if the repair of a damaged segment has kept all of the
// key's records there. Otherwise it returns the gap.
func (r *reader) readInGap(ctx context.Context, f archive.Floor, gap *evtlog.GapError) error {
	ids := overlap(r.rest, gap.After, gap.To)
	wanted, err := r.candidateRanges(ctx, ids)
	if err != nil {
		return err
	}
	if len(wanted) == 0 {
		return gap
	}
	s, err := r.find(ctx, r.stream, f, ids.To)
	if err != nil {
		return r.wrap(err)
	}
	for _, lost := range s.Lost {
		if tier.Within(ids, lost) != ids {
			continue
		}
		kept, err := s.Read(segment.Query{After: lost.First.Prev(), To: lost.Last, Keys: map[string]bool{ids.Key: true}})
		if err != nil {
			return r.wrap(err)
		}
		if len(kept) > 0 {
			return r.readRound(ctx, f, ids)
		}
	}
	return gap
}

// readRound yields the first records of ids, a range whose matching records are all in the bucket.
func (r *reader) readRound(ctx context.Context, f archive.Floor, ids archive.Range) error {
	wanted, err := r.candidateRanges(ctx, ids)
	if err != nil {
		return err
	}
	if len(wanted) == 0 {
		r.advance(ids.After, ids.To)
		return nil
	}
	tier.NoteBucketRead(ctx)
	scans, err := r.planScans(ctx, wanted)
	if err != nil {
		return r.wrap(err)
	}
	ahead := newReadAhead(ctx, r.depth)
	defer ahead.stop()
	parts := r.parts(ctx, f, ids, prefetch(ahead, each(scans), func(ctx context.Context, scan segmentScan) {
		if scan.exists() {
			_, _ = r.openCached(ctx, f, scan.listedSegment)
		}
	}))
	for p, err := range prefetch(ahead, parts, func(ctx context.Context, p stripePart) { _, _ = r.loadStripe(ctx, p) }) {
		if err != nil {
			return r.wrap(err)
		}
		if err := r.yieldPart(ctx, p); err != nil {
			return r.wrap(err)
		}
		if r.done {
			return nil
		}
	}
	return nil
}

// candidateRanges returns the next subranges of ids that may contain matching records, in read
// order. Many reads by key need only one record, so the first round looks up only one span.
func (r *reader) candidateRanges(ctx context.Context, ids archive.Range) ([]archive.Range, error) {
	if ids.Key == "" {
		return []archive.Range{ids}, nil
	}
	limit := spansPerRound
	if r.progress.parts == 0 {
		limit = 1
	}
	ids.AtLeast = ids.To
	spans, err := r.Spans(ctx, r.stream, ids, limit)
	wanted := make([]archive.Range, len(spans))
	for i, s := range spans {
		wanted[i] = overlap(ids, s.First.Prev(), s.Last)
	}
	return wanted, err
}

// planScans returns the segments to read in this round. Only a read by key that is past its first
// round reads more than one segment per round.
func (r *reader) planScans(ctx context.Context, wanted []archive.Range) ([]segmentScan, error) {
	if r.rest.Key == "" || r.progress.parts == 0 {
		return r.planFirstScan(ctx, r.stream, wanted[0])
	}
	return r.planAllScans(ctx, r.stream, wanted)
}

func (r *reader) depth() int { return r.progress.depth(r.rest.Key != "") }

// A segmentScan pairs a segment with the IDs that a read expects to find there, judging by the
// listing. Only the segment's footer can confirm that it covers them.
type segmentScan struct {
	// listedSegment is zero if the IDs precede all segments.
	listedSegment
	// wanted holds at least one range, in read order.
	wanted []archive.Range
}

func (scan segmentScan) exists() bool { return scan.Name != "" }

// ids returns the range from the first to the last wanted ID.
func (scan segmentScan) ids() archive.Range {
	ids, last := scan.wanted[0], scan.wanted[len(scan.wanted)-1]
	ids.After, ids.To = evtid.Earlier(ids.After, last.After), evtid.Later(ids.To, last.To)
	return ids
}

// wants reports whether any wanted range overlaps r.
func (scan segmentScan) wants(r archive.Range) bool {
	return slices.ContainsFunc(scan.wanted, func(w archive.Range) bool {
		both := overlap(w, r.After, r.To)
		return both.After.Less(both.To)
	})
}

// firstID returns the ID with which the read of a range begins.
func firstID(r archive.Range) evtid.ID {
	if r.Reverse {
		return r.To
	}
	return r.After.Next()
}

// planFirstScan returns the scan of the segment in which a read of wanted starts.
func (a *Archive) planFirstScan(ctx context.Context, stream evtlog.StreamName, wanted archive.Range) ([]segmentScan, error) {
	list, err := a.list(ctx, stream, firstID(wanted), 1)
	scan := segmentScan{wanted: []archive.Range{wanted}}
	if len(list) > 0 {
		scan.listedSegment = list[len(list)-1]
	}
	return []segmentScan{scan}, err
}

// planAllScans returns the scans that cover wanted. Both are in read order. A bucket can only be
// listed newest first, so each listing starts at the newest ID that has not been assigned to a
// segment yet.
func (a *Archive) planAllScans(ctx context.Context, stream evtlog.StreamName, wanted []archive.Range) (scans []segmentScan, err error) {
	limit := min(16*len(wanted), a.listingSize())
	rest := slices.Clone(wanted)
	slices.SortFunc(rest, func(a, b archive.Range) int { return b.To.Compare(a.To) })
	for len(rest) > 0 {
		list, err := a.list(ctx, stream, rest[0].To, limit)
		if err != nil {
			return nil, err
		}
		if len(list) == 0 {
			list = []listedSegment{{}}
		}
		var found []segmentScan
		found, rest = assignRanges(list, rest)
		scans = append(scans, found...)
	}
	if !wanted[0].Reverse {
		slices.Reverse(scans)
		for _, scan := range scans {
			slices.Reverse(scan.wanted)
		}
	}
	return scans, nil
}

// assignRanges distributes descending ranges over the listed segments, newest first. rest holds the
// ranges that precede all of these segments.
func assignRanges(list []listedSegment, wanted []archive.Range) (scans []segmentScan, rest []archive.Range) {
	for _, o := range slices.Backward(list) {
		scan := segmentScan{listedSegment: o}
		scan.wanted, wanted = splitAbove(wanted, o.prev)
		if len(scan.wanted) > 0 {
			scans = append(scans, scan)
		}
	}
	return scans, wanted
}

// splitAbove splits descending ranges into the parts above id and the rest. A range that straddles
// id is modified in place.
func splitAbove(ranges []archive.Range, id evtid.ID) (above, rest []archive.Range) {
	for len(ranges) > 0 && id.Less(ranges[0].To) {
		above = append(above, overlap(ranges[0], id, evtid.Max))
		if ranges[0].After.Less(id) {
			ranges[0].To = id
		} else {
			ranges = ranges[1:]
		}
	}
	return above, ranges
}

// openScan opens the segment of a scan. If the segment does not cover the first wanted ID, the
// error describes the missing part of r.
func (a *Archive) openScan(ctx context.Context, stream evtlog.StreamName, f archive.Floor, r archive.Range, scan segmentScan) (openSegment, error) {
	at := firstID(scan.wanted[0])
	if !scan.exists() {
		return openSegment{}, a.holeError(ctx, stream, r, evtid.ID{}, at)
	}
	s, err := a.openCached(ctx, f, scan.listedSegment)
	if err != nil {
		return s, err
	}
	if !s.covers(at) {
		return s, a.holeError(ctx, stream, r, s.Last, at)
	}
	return s, nil
}
