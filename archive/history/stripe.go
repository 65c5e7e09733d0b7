package history

import (
	"context"
	"iter"
	"slices"
	"sort"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/segment"
)

// Readers download and decode a segment (a Parquet file) one stripe at a time; see segment.Stripe.
// Decoded stripes are kept in a cache that all readers share, and each reader copies small batches of
// records out of the cache.

const (
	// batchBytes is how much a reader copies from the cache at a time. The reader references only
	// that batch while it yields, so a slow reader does not pin a whole stripe in memory.
	batchBytes = 1 << 20
	// allocGroupBytes is the approximate size of an allocGroup.
	allocGroupBytes = 16 << 10
	// minStripeBytes is the minimum size that the cache charges for a stripe, which bounds the
	// number of items.
	minStripeBytes = 64 << 10
)

// noStripe is a stripe index that refers to no stripe.
const noStripe = -1

// A stripePart is the range of IDs that a read needs from one stripe.
type stripePart struct {
	openSegment
	stripe int
	ids    archive.Range
}

// A stripeKey is the cache key for a stripe's records with one record key, or for all its records
// if key is empty.
type stripeKey struct {
	object archive.Object
	stripe int
	key    string
}

func (p stripePart) cacheKey() stripeKey { return stripeKey{p.Object, p.stripe, p.ids.Key} }

// parts opens the segment of each scan and yields the stripe parts to read. If a segment covers
// only the beginning of its scan, the sequence ends there, and the next round looks for the
// remaining IDs.
func (r *reader) parts(ctx context.Context, f archive.Floor, round archive.Range, scans iter.Seq2[segmentScan, error]) iter.Seq2[stripePart, error] {
	return func(yield func(stripePart, error) bool) {
		for scan, err := range scans {
			if err != nil {
				yield(stripePart{}, err)
				return
			}
			s, err := r.openScan(ctx, r.stream, f, round, scan)
			if err != nil {
				yield(stripePart{}, err)
				return
			}
			for _, p := range partsOf(s, scan) {
				if !yield(p, nil) {
					return
				}
			}
			if s.clip(scan.ids()) != scan.ids() {
				return
			}
		}
	}
}

// partsOf returns a part for each stripe that overlaps the wanted IDs, in read order. If necessary,
// it adds a final part with noStripe, which only advances the read to the end of the scan.
func partsOf(s openSegment, scan segmentScan) (parts []stripePart) {
	ids := s.clip(scan.ids())
	for i := range s.Stripes {
		q := s.Stripe(i)
		if within := overlap(ids, q.After, q.To); scan.wants(within) {
			parts = append(parts, stripePart{s, i, within})
		}
	}
	if ids.Reverse {
		slices.Reverse(parts)
	}
	if len(parts) == 0 || endOf(parts[len(parts)-1].ids) != endOf(ids) {
		parts = append(parts, stripePart{s, noStripe, ids})
	}
	return parts
}

// endOf returns the bound at which the read of a range ends.
func endOf(r archive.Range) evtid.ID {
	if r.Reverse {
		return r.After
	}
	return r.To
}

// yieldPart yields the records of a part.
func (r *reader) yieldPart(ctx context.Context, p stripePart) error {
	bytes := 0
	var batch []evtlog.Record
	for last := false; !last; {
		stripe, err := r.loadStripe(ctx, p)
		if err != nil {
			return err
		}
		left := recordsIn(stripe, overlap(p.ids, r.rest.After, r.rest.To))
		batch = firstBatch(batch, left, p.ids.Reverse)
		last = len(batch) == len(left)
		for _, rec := range batch {
			if err := ctx.Err(); err != nil {
				return err
			}
			bytes += segment.Size(rec)
			r.advance(rec.ID.Prev(), rec.ID)
			if !r.yield(rec, nil) {
				r.done = true
				return nil
			}
		}
		clear(batch)
	}
	r.stripes.finish(p.cacheKey())
	r.progress.add(bytes)
	r.advance(p.ids.After, p.ids.To)
	return nil
}

// loadStripe returns the records of p's stripe in ascending order, filtered by p's key if it has
// one. The records are shared with the cache and must not be modified.
func (a *Archive) loadStripe(ctx context.Context, p stripePart) ([]evtlog.Record, error) {
	if p.stripe == noStripe {
		return nil, nil
	}
	return a.stripes.get(ctx, p.cacheKey(), func() ([]evtlog.Record, int, error) {
		q := p.Stripe(p.stripe)
		if p.ids.Key != "" {
			q.Keys = map[string]bool{p.ids.Key: true}
		}
		release, err := a.reserveDecoding(ctx, p.ReadBytes(q))
		if err != nil {
			return nil, 0, err
		}
		defer release()
		records, err := p.With(a.rangeReader(ctx, p.Object)).Read(q)
		// The decoded strings are laid out by key, in large buffers. Copy them in ID order into
		// small allocations, so that readers can share the strings without pinning a whole row
		// group.
		for b := range allocGroupsOf(records) {
			b.cloneFields()
			b.cloneStrings()
		}
		return records, max(segment.SizeOfAll(records), minStripeBytes), err
	})
}

// reserveDecoding blocks until bytes can be taken from the decoding budget. The caller must call
// release afterwards.
func (a *Archive) reserveDecoding(ctx context.Context, bytes int) (release func(), err error) {
	n := int64(min(bytes, decodingBytes))
	if err := a.decodingBudget.Acquire(ctx, n); err != nil {
		return nil, err
	}
	return func() { a.decodingBudget.Release(n) }, nil
}

// recordsIn returns the ascending records that lie within a range.
func recordsIn(records []evtlog.Record, r archive.Range) []evtlog.Record {
	records = records[sort.Search(len(records), func(i int) bool { return r.After.Less(records[i].ID) }):]
	return records[:sort.Search(len(records), func(i int) bool { return r.To.Less(records[i].ID) })]
}

// firstBatch copies about batchBytes from the start of records into buffer. If reverse is true, it
// copies from the end instead, newest first.
func firstBatch(buffer, records []evtlog.Record, reverse bool) []evtlog.Record {
	ordered := slices.All(records)
	if reverse {
		ordered = slices.Backward(records)
	}
	batch := slices.Grow(buffer[:0], min(len(records), batchBytes/256))
	room := batchBytes
	for _, r := range ordered {
		batch = append(batch, r)
		room -= segment.Size(r)
		if room <= 0 {
			break
		}
	}
	for b := range allocGroupsOf(batch) {
		b.cloneFields() // the caller may change them
	}
	return batch
}

// An allocGroup is a sequence of adjacent records that share their allocations. A caller that
// retains one record keeps only that group alive.
type allocGroup struct {
	records       []evtlog.Record
	fields, bytes int
}

// allocGroupsOf splits records into groups of about allocGroupBytes.
func allocGroupsOf(records []evtlog.Record) iter.Seq[allocGroup] {
	return func(yield func(allocGroup) bool) {
		for len(records) > 0 {
			var b allocGroup
			n := 0
			for ; n < len(records) && b.bytes+32*b.fields < allocGroupBytes; n++ {
				b.fields += len(records[n].Fields)
				b.bytes += evtlog.Size(records[n].Fields)
			}
			b.records, records = records[:n], records[n:]
			if !yield(b) {
				return
			}
		}
	}
}

// cloneFields moves the fields of the records into one new slice.
func (b allocGroup) cloneFields() {
	fields := make([]evtlog.Field, 0, b.fields)
	for i, r := range b.records {
		fields = append(fields, r.Fields...)
		b.records[i].Fields = slices.Clip(fields)
		fields = fields[len(fields):]
	}
}

// cloneStrings moves the names and values of the fields into one new string. It changes the fields in place.
func (b allocGroup) cloneStrings() {
	var text strings.Builder
	text.Grow(b.bytes)
	clone := func(s string) string {
		text.WriteString(s)
		return text.String()[text.Len()-len(s):]
	}
	for _, r := range b.records {
		for i := range r.Fields {
			f := &r.Fields[i]
			switch f.Name { // the usual names need no copy
			case evtlog.KeyField:
				f.Name = evtlog.KeyField
			case evtlog.DataField:
				f.Name = evtlog.DataField
			default:
				f.Name = clone(f.Name)
			}
			f.Value = clone(f.Value)
		}
	}
}
