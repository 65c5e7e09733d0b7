package history

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// A read of the bucket works in rounds. A round lists the segments that have the next ids,
// and yields the records of their stripes (stripe.go), while the next ones are fetched.

// spansPerRound is the number of a key's spans that share a listing.
const spansPerRound = 1024

// Read implements [archive.Archive]. It asks the archive, and the bucket for the records that the
// archive has dropped. A damaged object ends it with [archive.ErrCorrupt]. One that is absent or
// another archive's ends it with [evtlog.ErrUnreachable].
func (a *Archive) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		read := reading{Archive: a, stream: stream, rest: r, yield: yield}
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

// reading is one call of Read.
type reading struct {
	*Archive
	stream evtlog.StreamName
	rest   archive.Range
	yield  func(evtlog.Record, error) bool
	done   bool
	// passed is what the read has got from the bucket so far.
	passed progress
}

// advance notes that the records with after < id <= to were read.
func (r *reading) advance(after, to evtid.ID) { r.rest, r.done = r.rest.Rest(after, to) }

func (r *reading) fromArchive(ctx context.Context) error {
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

// fromBucket yields the records of one round. The archive has none at or below dropped.
func (r *reading) fromBucket(ctx context.Context, dropped evtid.ID) error {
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
			return r.round(ctx, f, ids)
		}
		if end == nil {
			r.advance(cold.After, evtid.Later(cold.To, f.Deleted))
		}
		return end
	})
}

// round yields the first records of a range that lies in the bucket, and has no gap.
func (r *reading) round(ctx context.Context, f archive.Floor, ids archive.Range) error {
	wanted, err := r.wanted(ctx, ids)
	if err != nil {
		return err
	}
	if len(wanted) == 0 {
		r.advance(ids.After, ids.To)
		return nil
	}
	visits, err := r.visits(ctx, wanted)
	if err != nil {
		return r.wrap(err)
	}
	ahead := newReadAhead(ctx, r.depth)
	defer ahead.stop()
	parts := r.parts(ctx, f, ids, prefetch(ahead, each(visits), func(ctx context.Context, v visit) {
		if v.exists() {
			_, _ = r.openCached(ctx, f, v.listed)
		}
	}))
	for p, err := range prefetch(ahead, parts, func(ctx context.Context, p part) { _, _ = r.load(ctx, p) }) {
		if err == nil {
			err = r.yieldPart(ctx, p)
		}
		if err != nil || r.done {
			return r.wrap(err)
		}
	}
	return nil
}

// wanted returns the first parts of a range that may have its records, in its direction. Many reads
// want one record, so the first round asks for one.
func (r *reading) wanted(ctx context.Context, ids archive.Range) ([]archive.Range, error) {
	if ids.Key == "" {
		return []archive.Range{ids}, nil
	}
	limit := spansPerRound
	if r.passed.parts == 0 {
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

// visits returns the segments of a round. Without a key a round has one, and so has the first round.
func (r *reading) visits(ctx context.Context, wanted []archive.Range) ([]visit, error) {
	if r.rest.Key == "" || r.passed.parts == 0 {
		return r.visitFirst(ctx, r.stream, wanted[0])
	}
	return r.visitAll(ctx, r.stream, wanted)
}

func (r *reading) depth() int { return r.passed.depth(r.rest.Key != "") }

// maxListing is the number of objects that S3 lists in one reply.
const maxListing = 1000

// visit is a segment, and the ids that a read expects in it. Only its footer shows whether it has them.
type visit struct {
	// listed is zero if the ids lie below all segments.
	listed
	// wanted is not empty, and in the direction of the read.
	wanted []archive.Range
}

func (v visit) exists() bool { return v.Name != "" }

// ids returns the range from the first to the last wanted id.
func (v visit) ids() archive.Range {
	ids, last := v.wanted[0], v.wanted[len(v.wanted)-1]
	ids.After, ids.To = evtid.Earlier(ids.After, last.After), evtid.Later(ids.To, last.To)
	return ids
}

// wants reports whether a wanted id lies in a range.
func (v visit) wants(r archive.Range) bool {
	return slices.ContainsFunc(v.wanted, func(w archive.Range) bool {
		both := overlap(w, r.After, r.To)
		return both.After.Less(both.To)
	})
}

// firstID returns the id with which the read of a range begins.
func firstID(r archive.Range) evtid.ID {
	if r.Reverse {
		return r.To
	}
	return r.After.Next()
}

// visitFirst returns the visit for the beginning of a range.
func (a *Archive) visitFirst(ctx context.Context, stream evtlog.StreamName, wanted archive.Range) ([]visit, error) {
	list, err := a.list(ctx, stream, firstID(wanted), 1)
	v := visit{wanted: []archive.Range{wanted}}
	if len(list) > 0 {
		v.listed = list[len(list)-1]
	}
	return []visit{v}, err
}

// visitAll returns the visits for ranges, which are in the direction of their read. A bucket is
// listed newest first, and each listing begins at the newest id that still lacks its segment.
func (a *Archive) visitAll(ctx context.Context, stream evtlog.StreamName, wanted []archive.Range) (visits []visit, err error) {
	limit := min(16*len(wanted), maxListing)
	rest := slices.Clone(wanted)
	slices.SortFunc(rest, func(a, b archive.Range) int { return b.To.Compare(a.To) })
	for len(rest) > 0 {
		list, err := a.list(ctx, stream, rest[0].To, limit)
		if err != nil {
			return nil, err
		}
		if len(list) == 0 {
			list = []listed{{}}
		}
		var found []visit
		found, rest = visitsOf(list, rest)
		visits = append(visits, found...)
	}
	if !wanted[0].Reverse {
		slices.Reverse(visits)
		for _, v := range visits {
			slices.Reverse(v.wanted)
		}
	}
	return visits, nil
}

// visitsOf assigns descending ranges to the segments of a listing, newest first. rest lies below them.
func visitsOf(list []listed, wanted []archive.Range) (visits []visit, rest []archive.Range) {
	for _, o := range slices.Backward(list) {
		v := visit{listed: o}
		v.wanted, wanted = cutAbove(wanted, o.prev)
		if len(v.wanted) > 0 {
			visits = append(visits, v)
		}
	}
	return visits, wanted
}

// cutAbove divides descending ranges at an id. It changes the range that has ids on both sides.
func cutAbove(ranges []archive.Range, id evtid.ID) (above, rest []archive.Range) {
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

// openVisit opens the segment of a visit. If that lacks the first wanted id, the error names the
// hole, as far as it lies within r.
func (a *Archive) openVisit(ctx context.Context, stream evtlog.StreamName, f archive.Floor, r archive.Range, v visit) (opened, error) {
	at := firstID(v.wanted[0])
	if !v.exists() {
		return opened{}, a.missing(ctx, stream, r, evtid.ID{}, at)
	}
	s, err := a.openCached(ctx, f, v.listed)
	if err == nil && !s.has(at) {
		err = a.missing(ctx, stream, r, s.Last, at)
	}
	return s, err
}

// A read by key fetches at most maxAhead parts early, and about aheadBytes of records.
const maxAhead, aheadBytes = 32, 8 << 20

// progress is what a read has got from the bucket.
type progress struct {
	parts int
	// bytes is the size of all their records, and largest that of the largest part.
	bytes, largest int
}

func (p *progress) add(bytes int) {
	p.parts++
	p.bytes += bytes
	p.largest = max(p.largest, bytes)
}

// depth returns the number of parts to fetch early. It grows with the read, because most reads
// stop after one record or one page.
func (p progress) depth(byKey bool) int {
	if byKey {
		return min(4*p.parts, maxAhead, aheadBytes/max(p.largest, 1))
	}
	return min(p.bytes/segment.StripeBytes, 1)
}

// readAhead owns the goroutines that fill the caches for one round of a read.
type readAhead struct {
	ctx     context.Context
	cancel  context.CancelFunc
	depth   func() int
	running sync.WaitGroup
}

func newReadAhead(ctx context.Context, depth func() int) *readAhead {
	ctx, cancel := context.WithCancel(ctx)
	return &readAhead{ctx: ctx, cancel: cancel, depth: depth}
}

// stop ends the goroutines, and waits for them.
func (a *readAhead) stop() {
	a.cancel()
	a.running.Wait()
}

// prefetch yields items, and then their error. It calls fetch on a goroutine for the items that
// follow within the depth. fetch only fills a cache: the reader meets an error by itself.
func prefetch[T any](a *readAhead, items iter.Seq2[T, error], fetch func(context.Context, T)) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var queue []T
		yieldAbove := func(depth func() int) bool {
			for len(queue) > depth() {
				item := queue[0]
				queue = queue[1:]
				if !yield(item, nil) {
					return false
				}
			}
			return true
		}
		none := func() int { return 0 }
		for item, err := range items {
			if err != nil {
				if yieldAbove(none) {
					yield(item, err)
				}
				return
			}
			if a.depth() > 0 {
				a.running.Go(func() { fetch(a.ctx, item) })
			}
			queue = append(queue, item)
			if !yieldAbove(a.depth) {
				return
			}
		}
		yieldAbove(none)
	}
}

// each yields the elements of a slice, and no error.
func each[T any](items []T) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for _, item := range items {
			if !yield(item, nil) {
				return
			}
		}
	}
}
