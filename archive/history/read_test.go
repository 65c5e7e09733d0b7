package history

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// meter counts the requests to a store.
type meter struct {
	archive.ObjectStore
	lists, listed, gets, bytes atomic.Int64
	// before is called before each Get, unless it is nil.
	before func(ctx context.Context, o archive.Object)
}

func (m *meter) List(ctx context.Context, folder, after string, limit int) ([]archive.Object, error) {
	m.lists.Add(1)
	list, err := m.ObjectStore.List(ctx, folder, after, limit)
	m.listed.Add(int64(len(list)))
	return list, err
}

func (m *meter) Get(ctx context.Context, o archive.Object, offset, n int64) ([]byte, error) {
	m.gets.Add(1)
	m.bytes.Add(n)
	if m.before != nil {
		m.before(ctx, o)
	}
	return m.ObjectStore.Get(ctx, o, offset, n)
}

// measure switches to an Archive with empty caches, and returns a meter of its requests.
func (w *fixture) measure() *meter {
	w.Archive = w.newArchive(w.local)
	m := &meter{ObjectStore: w.store}
	w.store = m
	return m
}

// addStripes puts records of 32 KiB into the bucket, in segments of two stripes.
func (w *fixture) addStripes(stripes int) (perStripe int) {
	padding := strings.Repeat("x", 32<<10)
	perStripe = segment.StripeBytes / len(padding)
	for n := 1; n <= stripes*perStripe; n++ {
		r := archivetest.Noise(fmt.Sprint("k", n%13), n*1000, 2000)
		r.Fields = append(r.Fields, evtlog.F("padding", padding[2000:]))
		w.want = append(w.want, r)
	}
	must(w.Append(w.ctx, stream, evtid.ID{}, w.want))
	w.segmentBytes = 2 * segment.StripeBytes
	check(w.moveToBucket(evtid.Max))
	return perStripe
}

// page reads the n records after the from-th one with a new read, as a client over HTTP does.
func (w *fixture) page(from, n int) {
	w.t.Helper()
	r, got := archive.Range{After: w.want[from].ID.Prev()}, []evtlog.Record{}
	for rec, err := range w.Read(w.ctx, stream, r) {
		got = append(got, must(rec, err))
		if len(got) == n {
			break
		}
	}
	r.To = w.want[from+n-1].ID
	w.compare(r, got, nil)
}

func TestLongInterleavedReadersFetchEachStripeOnce(t *testing.T) {
	long.Test(t)
	w := newFixture(t)
	const readers, pages = 8, 8
	perStripe := w.addStripes(2 * readers)
	m, size := w.measure(), must(w.newArchive(w.local).Usage(w.ctx, stream)).Bytes
	for page := range 2 * pages {
		for reader := range readers {
			w.page(2*reader*perStripe+page*(perStripe/pages), perStripe/pages)
		}
	}
	if fetched := m.bytes.Load(); fetched > size*5/4 {
		t.Errorf("the readers have fetched %d bytes of objects with %d", fetched, size)
	}
}

func TestReadsAndCountsCrossStripes(t *testing.T) {
	w := newFixture(t)
	perStripe := w.addStripes(3)
	m := w.measure()

	// Readers at the same position share one request for the footer and one for the stripe.
	var readers sync.WaitGroup
	for range 8 {
		readers.Go(func() { w.page(5, 3) })
	}
	readers.Wait()
	if gets := m.gets.Load(); gets != 2 {
		t.Errorf("eight readers have made %d GETs", gets)
	}

	// The cache has room for one stripe, so each reader finds its own evicted.
	w.stripes = newCache[stripeKey, []evtlog.Record](segment.StripeBytes)
	next, stop := iter.Pull2(w.Read(w.ctx, stream, archive.Range{}))
	defer stop()
	first, _, _ := next()
	w.page(2*perStripe+5, 1)
	got := []evtlog.Record{first}
	for rec, err, ok := next(); ok; rec, err, ok = next() {
		got = append(got, must(rec, err))
	}
	w.compare(archive.Range{}, got, nil)
	if n := len(w.stripes.items); n != 1 {
		t.Errorf("the cache has %d stripes", n)
	}

	m = w.measure()
	w.checkCounts(evtid.ID{}, id(len(w.want)))
	if lists, gets := m.lists.Load(), m.gets.Load(); lists != 1 || gets != 2 {
		t.Errorf("the total of two objects has cost %d listings and %d GETs", lists, gets)
	}
	w.checkCounts(id(3), id(4), id(perStripe-1), id(perStripe), id(perStripe+9), id(2*perStripe+30))
	w.checkRange(id(perStripe-20), id(2*perStripe+20))
}

// checkCounts compares the counts between cuts with the records.
func (w *fixture) checkCounts(cuts ...evtid.ID) {
	w.t.Helper()
	var ids []evtid.ID
	for _, r := range w.want {
		ids = append(ids, r.ID)
	}
	if err := archivetest.CheckCounts(w.ctx, w.Archive, stream, cuts, ids); err != nil {
		w.t.Fatal(err)
	}
}

func TestCachesReflectChangesByAnotherProcess(t *testing.T) {
	w := newFixture(t)
	w.add(1, 200)
	check(w.moveToBucket(id(170)))
	same := func() {
		t.Helper()
		w.checkAll()
		w.checkCounts(evtid.ID{}, id(20), id(77).Prev(), id(180), id(200))
	}
	same()
	other := w.newArchive(w.local)
	must(other.Erase(w.ctx, stream, evtid.Max, "k3"))
	w.forget(func(r evtlog.Record) bool { return r.Key() == "k3" })
	same()
	check(other.Drop(w.ctx, stream, archive.Floor{Deleted: id(60)}))
	w.forget(func(r evtlog.Record) bool { return !id(60).Less(r.ID) })
	same()
	check(other.Upload(w.ctx, stream))
	same()

	// A missing object is an error, although its footer and its records are in memory.
	s := must(w.find(w.ctx, stream, w.floor(), id(120)))
	check(w.store.Delete(w.ctx, s.Name))
	_, errAll := w.read(archive.Range{})
	_, errKey := w.read(archive.Range{Key: "k4"})
	_, errBack := w.read(archive.Range{Key: "k4", Reverse: true})
	_, errCount := w.Count(w.ctx, stream, []evtid.ID{{}, s.Last})
	for _, err := range []error{errAll, errKey, errBack, errCount} {
		if e, ok := errors.AsType[*evtlog.UnreachableError](err); !ok || e.After != s.Prev || e.To != s.Last {
			t.Errorf("%v; want the records from %s to %s out of reach", err, s.Prev, s.Last)
		}
	}
	must(w.Restore(w.ctx, stream))
	w.forget(func(r evtlog.Record) bool { return s.covers(r.ID) })
	w.checkCounts(evtid.ID{}, id(120), id(121), id(200))
}

func TestErasureDuringReadByKeyCausesNoDuplicates(t *testing.T) {
	w := newFixture(t)
	w.add(1, 400)
	check(w.moveToBucket(evtid.Max))
	for _, reverse := range []bool{false, true} {
		w.measure()
		r, got := archive.Range{Key: "k4", Reverse: reverse}, []evtlog.Record{}
		for rec, err := range w.Read(w.ctx, stream, r) {
			got = append(got, must(rec, err))
			if len(got) == 6 {
				must(w.newArchive(w.local).Erase(w.ctx, stream, evtid.Max, map[bool]string{false: "k1", true: "k2"}[reverse]))
			}
		}
		w.compare(r, got, nil)
	}
}

func TestReadByKeySharesListingsAndFetchesConcurrently(t *testing.T) {
	w := newFixture(t)
	const objects = 30
	w.add(1, objects*40)
	check(w.moveToBucket(evtid.Max))
	list := must(w.listAll(w.ctx, stream))
	m := w.measure()

	// Block the requests for eight objects until all eight are in flight.
	var mu sync.Mutex
	waiting, all := map[string]bool{}, make(chan struct{})
	for _, o := range list[len(list)-9 : len(list)-1] {
		waiting[o.Name] = true
	}
	held := len(waiting)
	m.before = func(ctx context.Context, o archive.Object) {
		mu.Lock()
		holds := waiting[o.Name]
		delete(waiting, o.Name)
		if holds && len(waiting) == 0 {
			close(all)
		}
		mu.Unlock()
		if holds {
			select {
			case <-all:
			case <-ctx.Done():
			}
		}
	}
	w.ctx = wait.Context(t)
	r := archive.Range{Key: "k3"}
	got, err := w.read(r)
	w.compare(r, got, err)
	if lists, gets := m.lists.Load(), m.gets.Load(); lists > 2 || gets > 2*int64(len(list)) {
		t.Errorf("%d objects, %d of them held back, have cost %d listings and %d GETs", len(list), held, lists, gets)
	}

	m.gets.Store(0)
	must(w.read(archive.Range{Key: "k4"}))
	if gets := m.gets.Load(); gets > int64(len(list)) {
		t.Errorf("with their footers in memory, %d objects have cost %d GETs", len(list), gets)
	}

	m = w.measure()
	for range w.Read(w.ctx, stream, archive.Range{Key: "k3", Reverse: true}) {
		break
	}
	if n := m.lists.Load() + m.gets.Load(); n > 3 {
		t.Errorf("the last record has cost %d requests", n)
	}
}

func TestSeveralListingsFindTheSegmentsOfAKey(t *testing.T) {
	w := newFixture(t)
	w.segmentBytes = 1
	w.add(1, 80)
	check(w.moveToBucket(evtid.Max))
	for _, reverse := range []bool{false, true} {
		wanted := []archive.Range{{After: id(2), To: id(4), Reverse: reverse}, {After: id(30), To: id(75), Reverse: reverse}}
		if reverse {
			slices.Reverse(wanted)
		}
		scans := must(w.planAllScans(w.ctx, stream, wanted))
		if reverse {
			slices.Reverse(scans)
		}
		if len(scans) != 47 || scans[1].prev != id(3) || scans[2].prev != id(30) || scans[46].ids().To != id(75) {
			t.Errorf("reverse %t: %d scans: %+v", reverse, len(scans), scans)
		}
	}
}

func TestDirectoryOpensOnlyTheFilesThatAreNeeded(t *testing.T) {
	w := newFixture(t)
	w.Archive = must(New(archivetest.NewMemory(), Config{Bucket: t.TempDir()}))
	w.segmentBytes = 1
	for n := 1; n <= 30; n++ {
		w.add(n, n)
	}
	check(w.moveToBucket(evtid.Max))
	must(w.Append(w.ctx, stream+".dead", evtid.ID{}, w.want[:2]))
	check(w.Upload(w.ctx, stream+".dead"))
	m := &meter{ObjectStore: w.store}
	w.store = m

	streams := must(w.Streams(w.ctx))
	if n := m.listed.Swap(0); n != 2 || !slices.Equal(streams, []evtlog.StreamName{stream, stream + ".dead"}) {
		t.Errorf("finding the streams %v has listed %d files", streams, n)
	}
	r := archive.Range{Key: "k3"}
	got, err := w.read(r)
	w.compare(r, got, err)
	if n := m.listed.Swap(0); n != 3 {
		t.Errorf("reading three records has listed %d files", n)
	}
}

func TestFastReaderEvictsOnlyItsOwnCacheItems(t *testing.T) {
	t.Parallel()
	c, loads := newCache[int, int](10), 0
	get := func(key int) {
		must(c.get(t.Context(), key, func() (int, int, error) { loads++; return key, 1, nil }))
	}
	for range 2 {
		for slow := range 8 {
			get(-1 - slow)
		}
		for range 100 {
			key := rand.Int()
			get(key)
			c.finish(key)
		}
	}
	if loads != 208 || c.bytes != 10 {
		t.Errorf("%d loads, %d bytes", loads, c.bytes)
	}
}

func TestCacheDoesNotThrashWhenSlightlyTooSmall(t *testing.T) {
	t.Parallel()
	c, loads := newCache[int, int](20), 0
	for turn := range 2100 {
		must(c.get(t.Context(), turn%21, func() (int, int, error) { loads++; return 0, 1, nil }))
	}
	if loads > 2100/2 {
		t.Errorf("%d of 2100 turns have loaded their entry", loads)
	}
}

func TestCancelledLoadDoesNotFailOtherReaders(t *testing.T) {
	t.Parallel()
	c, got := newCache[int, int](1), make(chan int, 1)
	_, err := c.get(t.Context(), 1, func() (int, int, error) {
		go func() { got <- must(c.get(t.Context(), 1, func() (int, int, error) { return 7, 1, nil })) }()
		return 0, 0, context.Canceled
	})
	if n := wait.Receive(t, "the other reader", got); n != 7 || err == nil {
		t.Errorf("got %d, and the first reader %v", n, err)
	}
}
