package history

import (
	"context"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
	"github.com/evtlog/evtlog/internal/storage/segment"
)

const (
	// batchBytes is the size of the records that a reader copies from the cache at once. It holds no
	// others while it yields, so a slow reader keeps no stripe in memory.
	batchBytes = 1 << 20
	// blockBytes is the memory that neighbouring copies share.
	blockBytes = 16 << 10
	// minStripeBytes is the least that a stripe counts in the cache. It limits the number of items.
	minStripeBytes = 64 << 10
)

// noStripe is the stripe of a part without records.
const noStripe = -1

// part is the ids that a read takes from one stripe.
type part struct {
	opened
	stripe int
	ids    archive.Range
}

// stripeKey names the records of a stripe that have a key, or all if key is empty.
type stripeKey struct {
	object objectstore.Object
	stripe int
	key    string
}

func (p part) cacheKey() stripeKey { return stripeKey{p.Object, p.stripe, p.ids.Key} }

// parts yields the parts of the visits, which lie within round. It ends early if a segment has only
// the first ids of its visit: the next round looks for the others.
func (r *reading) parts(ctx context.Context, f archive.Floor, round archive.Range, visits iter.Seq2[visit, error]) iter.Seq2[part, error] {
	return func(yield func(part, error) bool) {
		for v, err := range visits {
			var s opened
			if err == nil {
				s, err = r.openVisit(ctx, r.stream, f, round, v)
			}
			if err != nil {
				yield(part{}, err)
				return
			}
			for _, p := range partsOf(s, v) {
				if !yield(p, nil) {
					return
				}
			}
			if s.clip(v.ids()) != v.ids() {
				return
			}
		}
	}
}

// partsOf returns a part for each stripe with wanted ids, in the direction of the read. A last part
// without a stripe takes the read to the end of the visit.
func partsOf(s opened, v visit) (parts []part) {
	ids := s.clip(v.ids())
	for i := range s.Stripes {
		q := s.Stripe(i)
		if within := overlap(ids, q.After, q.To); v.wants(within) {
			parts = append(parts, part{s, i, within})
		}
	}
	if ids.Reverse {
		slices.Reverse(parts)
	}
	if len(parts) == 0 || endOf(parts[len(parts)-1].ids) != endOf(ids) {
		parts = append(parts, part{s, noStripe, ids})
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
func (r *reading) yieldPart(ctx context.Context, p part) error {
	bytes := 0
	var batch []evtlog.Record
	for last := false; !last; {
		stripe, err := r.load(ctx, p)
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
	r.passed.add(bytes)
	r.advance(p.ids.After, p.ids.To)
	return nil
}

// load returns the ascending records of a part's stripe that have its key. They belong to the cache.
func (a *Archive) load(ctx context.Context, p part) ([]evtlog.Record, error) {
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
		records, err := p.With(a.getter(ctx, p.Object)).Read(q)
		// The rows lie by key. The copy lies by id, so readers share its texts, and none keeps a row group in memory.
		for b := range blocksOf(records) {
			b.cloneFields()
			b.cloneTexts()
		}
		return records, max(segment.SizeOfAll(records), minStripeBytes), err
	})
}

// reserveDecoding waits until so many bytes may be decoded.
func (a *Archive) reserveDecoding(ctx context.Context, bytes int) (release func(), err error) {
	n := int64(min(bytes, decodingBytes))
	if err := a.decoding.Acquire(ctx, n); err != nil {
		return nil, err
	}
	return func() { a.decoding.Release(n) }, nil
}

// recordsIn returns the ascending records that lie within a range.
func recordsIn(records []evtlog.Record, r archive.Range) []evtlog.Record {
	records = records[sort.Search(len(records), func(i int) bool { return r.After.Less(records[i].ID) }):]
	return records[:sort.Search(len(records), func(i int) bool { return r.To.Less(records[i].ID) })]
}

// firstBatch returns copies of the first of the ascending records, or of the last ones, newest first.
// It uses the memory of buffer.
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
	for b := range blocksOf(batch) {
		b.cloneFields() // the caller may change them
	}
	return batch
}

// A block is neighbouring records of about blockBytes. They share their memory, so a record that
// a caller keeps holds no more than its block.
type block struct {
	records       []evtlog.Record
	fields, bytes int
}

// blocksOf divides records into blocks.
func blocksOf(records []evtlog.Record) iter.Seq[block] {
	return func(yield func(block) bool) {
		for len(records) > 0 {
			var b block
			n := 0
			for ; n < len(records) && b.bytes+32*b.fields < blockBytes; n++ {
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
func (b block) cloneFields() {
	fields := make([]evtlog.Field, 0, b.fields)
	for i, r := range b.records {
		fields = append(fields, r.Fields...)
		b.records[i].Fields = slices.Clip(fields)
		fields = fields[len(fields):]
	}
}

// cloneTexts moves the names and values of the fields into one new string. It changes the fields in place.
func (b block) cloneTexts() {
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

// abandonedAfter is the time without use after which an item counts as finished.
const abandonedAfter = time.Minute

// cache keeps values up to a number of bytes. Callers that want the same key share one load. It is
// safe for concurrent use.
type cache[K comparable, V any] struct {
	limit int

	mu    sync.Mutex
	bytes int
	items map[K]*item[K, V]
	// loading has a channel for each load in flight, which is closed at its end.
	loading map[K]chan struct{}
}

type item[K comparable, V any] struct {
	key   K
	value V
	bytes int
	used  time.Time
	// finished is true if its last reader has left it.
	finished bool
}

func newCache[K comparable, V any](limit int) *cache[K, V] {
	return &cache[K, V]{limit: limit, items: map[K]*item[K, V]{}, loading: map[K]chan struct{}{}}
}

// get returns the value of a key. If the cache lacks it, load returns it with its bytes. An error
// is not shared, because it may come from the context of one caller.
func (c *cache[K, V]) get(ctx context.Context, key K, load func() (V, int, error)) (value V, err error) {
	for {
		e, other := c.findOrClaim(key)
		if e != nil {
			return e.value, nil
		}
		if other == nil {
			break
		}
		select {
		case <-other:
		case <-ctx.Done():
			return value, context.Cause(ctx)
		}
	}
	defer c.endLoad(key)
	value, bytes, err := load()
	if err == nil {
		c.add(&item[K, V]{key: key, value: value, bytes: bytes, used: time.Now()})
	}
	return value, err
}

// findOrClaim returns the item of a key, or the channel of its load. If both are nil, the caller
// loads it, and then calls endLoad.
func (c *cache[K, V]) findOrClaim(key K) (*item[K, V], <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, ok := c.items[key]; ok {
		e.used = time.Now()
		e.finished = false
		return e, nil
	}
	if other, ok := c.loading[key]; ok {
		return nil, other
	}
	c.loading[key] = make(chan struct{})
	return nil, nil
}

func (c *cache[K, V]) endLoad(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.loading[key])
	delete(c.loading, key)
}

func (c *cache[K, V]) add(e *item[K, V]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.bytes += e.bytes
	if c.bytes > c.limit {
		for _, old := range evictionOrder(slices.Collect(maps.Values(c.items)), e.used) {
			if c.bytes <= c.limit {
				break
			}
			delete(c.items, old.key)
			c.bytes -= old.bytes
		}
	}
	c.items[e.key] = e
}

// finish says that a reader needs an item no more.
func (c *cache[K, V]) finish(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, ok := c.items[key]; ok {
		e.finished = true
	}
}

// evictionOrder puts finished items first, so that a fast reader replaces its own and not those
// of slow ones. The older half of the others follows in random order: if too many readers take
// turns, the oldest item is always the one that is needed next.
func evictionOrder[K comparable, V any](items []*item[K, V], now time.Time) []*item[K, V] {
	slices.SortFunc(items, func(a, b *item[K, V]) int { return a.used.Compare(b.used) })
	var finished, inUse []*item[K, V]
	for _, e := range items {
		if e.finished || now.Sub(e.used) > abandonedAfter {
			finished = append(finished, e)
		} else {
			inUse = append(inUse, e)
		}
	}
	rand.Shuffle(len(inUse)/2, func(i, j int) { inUse[i], inUse[j] = inUse[j], inUse[i] })
	return append(finished, inUse...)
}
