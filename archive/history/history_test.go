package history

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/s3test"
	"github.com/evtlog/evtlog/runtime"
)

const stream = "shop/orders"

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// id returns the ID of the n-th record. Records are one second apart.
func id(n int) evtid.ID { return archivetest.ID(n * 1000) }

// A fixture is an Archive on a fake S3 server, with segments of about 50 records. want holds the
// records that reads should return.
type fixture struct {
	*Archive
	t    *testing.T
	ctx  context.Context
	s3   *s3test.Server
	want []evtlog.Record
}

func newFixture(t *testing.T) *fixture {
	t.Parallel()
	w := &fixture{t: t, ctx: t.Context(), s3: s3test.Start()}
	t.Cleanup(w.s3.Close)
	w.Archive = w.newArchive(archivetest.NewMemory())
	return w
}

// newArchive returns a new Archive on the same bucket, as another process would open it.
func (w *fixture) newArchive(local archive.Archive) *Archive {
	a := must(New(local, Config{Bucket: w.s3.URL, S3: s3.Open, UploadEvery: time.Hour}))
	a.segmentBytes = 6000
	return a
}

func event(n int) []evtlog.Field {
	return []evtlog.Field{evtlog.F("key", fmt.Sprint("k", n%13)), evtlog.F("data", fmt.Sprintf(`{"n":%d}`, n))}
}

func (w *fixture) add(from, to int) {
	var records []evtlog.Record
	for n := from; n <= to; n++ {
		records = append(records, evtlog.Record{ID: id(n), Fields: event(n)})
	}
	must(w.Append(w.ctx, stream, must(w.Watermark(w.ctx, stream)), records))
	w.want = append(w.want, records...)
}

// moveToBucket uploads everything, and drops the records through old.
func (w *fixture) moveToBucket(old evtid.ID) error {
	return w.uploadAndDrop(w.ctx, stream, must(w.Watermark(w.ctx, stream)), old)
}

func (w *fixture) floor() archive.Floor { return must(w.Floor(w.ctx, stream)) }

func (w *fixture) forget(gone func(evtlog.Record) bool) { w.want = slices.DeleteFunc(w.want, gone) }

func all(records iter.Seq2[evtlog.Record, error]) (got []evtlog.Record, err error) {
	for r, err := range records {
		if err != nil {
			return got, err
		}
		got = append(got, r)
	}
	return got, nil
}

func (w *fixture) read(r archive.Range) ([]evtlog.Record, error) {
	return all(w.Read(w.ctx, stream, r))
}

func (w *fixture) compare(r archive.Range, got []evtlog.Record, err error) {
	w.t.Helper()
	want := slices.DeleteFunc(slices.Clone(w.want), func(rec evtlog.Record) bool {
		return !r.After.Less(rec.ID) || !r.To.IsZero() && r.To.Less(rec.ID) || r.Key != "" && rec.Key() != r.Key
	})
	if r.Reverse {
		slices.Reverse(want)
	}
	if err != nil || !slices.EqualFunc(got, want, func(a, b evtlog.Record) bool { return a.ID == b.ID && slices.Equal(a.Fields, b.Fields) }) {
		w.t.Fatalf("%+v: %d records, %v; want %d", r, len(got), err, len(want))
	}
}

// checkRange compares a range with want, in both directions, with and without a key.
func (w *fixture) checkRange(after, to evtid.ID) {
	w.t.Helper()
	for _, r := range []archive.Range{{}, {Reverse: true}, {Key: "k3"}, {Key: "k4", Reverse: true}} {
		r.After, r.To = after, to
		got, err := w.read(r)
		w.compare(r, got, err)
	}
}

func (w *fixture) checkAll() {
	w.t.Helper()
	w.checkRange(evtid.ID{}, evtid.ID{})
	var want []string
	for _, r := range w.want {
		want = append(want, r.Key())
	}
	slices.Sort(want)
	want = slices.Compact(want)
	if got := must(w.Keys(w.ctx, stream, "", "", archive.MaxKeys)); !slices.Equal(got, want) {
		w.t.Fatalf("the keys are %q, want %q", got, want)
	}
}

// restore replaces the archive by an empty one, and restores it twice.
func (w *fixture) restore() {
	w.t.Helper()
	w.Archive = w.newArchive(archivetest.NewMemory())
	for range 2 {
		if n, err := w.Restore(w.ctx, stream); err != nil || n != len(w.want) {
			w.t.Fatalf("restored %d records, %v; want %d", n, err, len(w.want))
		}
	}
}

func (w *fixture) requests(f func()) int64 {
	before := w.s3.Requests.Load()
	f()
	return w.s3.Requests.Load() - before
}

func (w *fixture) wantError(err error, text string) {
	w.t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		w.t.Fatalf("error %v; want one with %q", err, text)
	}
}

// coldArchive moves all records to the bucket before each count, and before each read that does not
// have to wait.
type coldArchive struct{ *Archive }

func (c coldArchive) Count(ctx context.Context, s evtlog.StreamName, cuts []evtid.ID) ([]archive.Count, error) {
	w := must(c.Watermark(ctx, s))
	check(c.uploadAndDrop(ctx, s, w, w))
	return c.Archive.Count(ctx, s, cuts)
}

func (c coldArchive) Read(ctx context.Context, s evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	if w, err := c.Watermark(ctx, s); err == nil && !w.Less(r.AtLeast) {
		check(c.uploadAndDrop(context.WithoutCancel(ctx), s, w, w))
	}
	return c.Archive.Read(ctx, s, r)
}

func TestConformanceFromTheBucket(t *testing.T) {
	w := newFixture(t)
	w.segmentBytes = 64 << 10
	archivetest.Conformance(t, func(*testing.T) archive.Archive { return coldArchive{w.Archive} })
}

func TestRangesCrossBucketAndArchive(t *testing.T) {
	w := newFixture(t)
	for n := 0; n < 300; n += 30 {
		w.add(n+1, n+30)
		check(w.moveToBucket(id(n*2/3 + 1)))
	}
	if f := w.floor(); f.Dropped != id(181) {
		t.Fatalf("floor %+v", f)
	}
	w.checkAll()
	for range 10 {
		from := 1 + rand.IntN(250)
		w.checkRange(id(from), id(from+1+rand.IntN(100)).Prev())
	}
}

func TestOperationsMakeFewBucketRequests(t *testing.T) {
	w := newFixture(t)
	w.add(1, 200)
	check(w.Drop(w.ctx, stream, archive.Floor{Deleted: id(1).Next()}))
	check(w.moveToBucket(id(150)))
	w.cfg.UploadEvery = time.Nanosecond
	must(w.Usage(w.ctx, stream))
	for _, c := range []struct {
		name string
		most int64
		do   func()
	}{
		{"an idle stream whose records age", 0, func() {
			check(w.Drop(w.ctx, stream, archive.Floor{Deleted: id(2).Prev()}))
			check(w.moveToBucket(id(151).Prev()))
		}},
		{"the usage again", 0, func() { must(w.Usage(w.ctx, stream)) }},
		{"a new key", 0, func() { must(w.read(archive.Range{Key: "new", Reverse: true})) }},
		{"a window", 3, func() { must(w.read(archive.Range{After: id(60), To: id(90)})) }},
		{"its next page", 1, func() { must(w.read(archive.Range{After: id(70), To: id(90)})) }},
	} {
		if n := w.requests(c.do); n > c.most {
			t.Errorf("%s: %d requests, want at most %d", c.name, n, c.most)
		}
	}
}

func TestConcurrentUploadsAndErasuresLoseNothing(t *testing.T) {
	w := newFixture(t)
	for n := 0; n < 210; n += 70 {
		w.add(n+1, n+70)
		var group sync.WaitGroup
		for range 3 {
			group.Go(func() { check(w.newArchive(w.local).Upload(w.ctx, stream)) })
		}
		must(w.Erase(w.ctx, stream, evtid.Max, "k3"))
		w.forget(func(r evtlog.Record) bool { return r.Key() == "k3" })
		w.checkAll()
		group.Wait()
	}
	w.restore()
	w.checkAll()
}

// crashingStore performs each write but reports a failure.
type crashingStore struct{ archive.ObjectStore }

var errCrash = errors.New("crash")

func (c crashingStore) Put(ctx context.Context, o archive.Object, data []byte) error {
	return errors.Join(errCrash, c.ObjectStore.Put(ctx, o, data))
}

func (c crashingStore) Delete(ctx context.Context, name string) error {
	return errors.Join(errCrash, c.ObjectStore.Delete(ctx, name))
}

func TestOperationsResumeAfterCrashAtEachWrite(t *testing.T) {
	w := newFixture(t)
	repeat := func(do func(*Archive) error) {
		for crashes := 0; ; crashes++ {
			a := w.newArchive(w.local)
			a.store = crashingStore{a.store}
			a.probePassed.Store(true)
			if err := do(a); err == nil && crashes > 1 {
				break
			} else if err == nil || crashes > 20 {
				t.Fatalf("after %d crashes: %v", crashes, err)
			}
		}
		w.checkAll()
	}
	w.add(1, 220)
	repeat(func(a *Archive) error { return a.Upload(w.ctx, stream) })
	check(w.Drop(w.ctx, stream, archive.Floor{Deleted: id(120)}))
	w.forget(func(r evtlog.Record) bool { return !id(120).Less(r.ID) })
	repeat(func(a *Archive) error { return a.Upload(w.ctx, stream) })
	w.forget(func(r evtlog.Record) bool { return r.Key() == "k3" || r.Key() == "k12" }) // also the newest record
	repeat(func(a *Archive) error { _, err := a.Erase(w.ctx, stream, evtid.Max, "k3", "k12"); return err })
	w.restore()
	if f, u := w.floor(), must(w.Usage(w.ctx, stream)); f.Deleted != id(120) || len(f.Lost) > 0 || u.Objects != 3 || u.Oldest != id(121) || u.Last != id(220) {
		t.Fatalf("floor %+v, usage %+v", f, u)
	}
	w.add(221, 230)
	check(w.Upload(w.ctx, stream))
	w.checkAll()
}

func TestNothingIsDroppedWhileTheBucketFails(t *testing.T) {
	ignore := func(header string) s3test.Fault {
		return func(_ http.ResponseWriter, r *http.Request) bool { r.Header.Del(header); return false }
	}
	t.Parallel()
	for text, fault := range map[string]s3test.Fault{
		"check the endpoint":    s3test.Unavailable,
		"check the credentials": s3test.Denied,
		"ignores If-Match":      ignore("If-Match"),
		"ignores If-None-Match": ignore("If-None-Match"),
	} {
		t.Run(text, func(t *testing.T) {
			w := newFixture(t)
			w.add(1, 20)
			w.s3.Fail(fault)
			w.wantError(w.Upload(w.ctx, stream), text)
			if !w.floor().Dropped.IsZero() {
				t.Fatal("records were dropped")
			}
			w.checkAll()
			w.s3.Fail(nil)
			check(w.Upload(w.ctx, stream))
			w.s3.Fail(s3test.Denied)
			_, err := w.read(archive.Range{})
			w.wantError(err, "check the credentials")
		})
	}
}

// damage flips a bit in the records of the segment with an ID.
func (w *fixture) damage(id evtid.ID) openSegment {
	s := must(w.find(w.ctx, stream, w.floor(), id))
	data := must(w.store.Get(w.ctx, s.Object, 0, s.Size))
	data[40] ^= 1
	check(w.store.Put(w.ctx, s.Object, data))
	return s
}

func TestDamagedObjectIsUploadedAgainAfterDeletion(t *testing.T) {
	w := newFixture(t)
	w.add(1, 160)
	check(w.moveToBucket(evtid.ID{}))
	s := w.damage(id(75))
	w.wantError(w.Upload(w.ctx, stream), s.Name+" is damaged")
	if f := w.floor(); f.Dropped != s.Prev {
		t.Fatalf("dropped through %s; the damage begins after %s", f.Dropped, s.Prev)
	}
	check(w.store.Delete(w.ctx, s.Name))
	must(w.Restore(w.ctx, stream))
	check(w.Upload(w.ctx, stream))
	w.restore()
	w.checkAll()
}

func TestRestoreRecordsMissingObjectAsGap(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 75, 160} {
		t.Run(fmt.Sprint("record ", n), func(t *testing.T) {
			w := newFixture(t)
			w.add(1, 160)
			check(w.Upload(w.ctx, stream))
			s := w.damage(id(n))
			if _, err := w.read(archive.Range{}); !errors.Is(err, archive.ErrCorrupt) {
				t.Fatal(err)
			}
			wantGap := func() {
				t.Helper()
				for _, reverse := range []bool{false, true} {
					_, err := w.read(archive.Range{Reverse: reverse})
					if gap, ok := errors.AsType[*evtlog.GapError](err); !ok || gap.After != s.Prev || gap.To != s.Last {
						t.Fatalf("%v; want a gap from %s to %s", err, s.Prev, s.Last)
					}
				}
			}
			check(w.store.Delete(w.ctx, s.Name))
			for _, reverse := range []bool{false, true} {
				_, err := w.read(archive.Range{Reverse: reverse})
				if e, ok := errors.AsType[*evtlog.UnreachableError](err); !ok || e.After != s.Prev || e.To != s.Last {
					t.Fatalf("%v; want the records from %s to %s out of reach", err, s.Prev, s.Last)
				}
			}
			must(w.Restore(w.ctx, stream))
			wantGap()
			w.add(161, 170)
			check(w.Upload(w.ctx, stream))
			w.forget(func(r evtlog.Record) bool { return s.Prev.Less(r.ID) && !s.Last.Less(r.ID) })
			w.restore()
			wantGap()
			w.checkRange(s.Last, evtid.ID{})
		})
	}
}

func TestAnotherArchiveDoesNotWriteIntoTheBucket(t *testing.T) {
	w := newFixture(t)
	w.add(1, 20)
	check(w.Upload(w.ctx, stream))
	other := w.newArchive(archivetest.NewMemory())
	must(other.Append(w.ctx, stream, evtid.ID{}, archivetest.Records(1, 5)))
	w.wantError(other.Upload(w.ctx, stream), "another prefix")
	_, err := other.Restore(w.ctx, stream)
	w.wantError(err, "restore into an empty archive")

	// An empty archive that was started before its restore.
	w.Archive = w.newArchive(archivetest.NewMemory())
	w.add(21, 30)
	w.wantError(w.Upload(w.ctx, stream), "evtlog restore")
	must(w.Restore(w.ctx, stream))
	check(w.Upload(w.ctx, stream))
	w.checkAll()

	w.wantError(must(New(w.local, Config{Bucket: t.TempDir()})).Upload(w.ctx, stream), "use the correct bucket")
}

func TestDirectoryBucketSupportsLongStreamNames(t *testing.T) {
	t.Parallel()
	name := evtlog.StreamName(strings.Repeat("я", 64) + "/" + strings.Repeat("A", 100))
	ctx, dir := t.Context(), t.TempDir()
	check(name.Check())
	a := must(New(archivetest.NewMemory(), Config{Bucket: dir}))
	must(a.Append(ctx, name, evtid.ID{}, []evtlog.Record{{ID: id(1), Fields: event(1)}, {ID: id(2), Fields: event(2)}}))
	if n, err := a.Erase(ctx, name, evtid.Max, "k1"); n != 1 || err != nil {
		t.Fatalf("erased %d, %v", n, err)
	}
	a = must(New(archivetest.NewMemory(), Config{Bucket: dir}))
	must(a.Restore(ctx, must(a.Streams(ctx))[0]))
	if got := must(all(a.Read(ctx, name, archive.Range{}))); len(got) != 1 || got[0].ID != id(2) {
		t.Fatalf("restored %v", got)
	}
}

func TestOpenNeedsTheBucketThatHasTheOlderRecords(t *testing.T) {
	s := newSystem(t)
	s.coldKeys()
	other := &fixture{t: t, ctx: s.ctx, Archive: must(New(archivetest.NewMemory(), Config{Bucket: t.TempDir()}))}
	other.add(1, 170)
	check(other.Upload(s.ctx, stream))
	empty := must(New(s.local, Config{Bucket: t.TempDir()}))
	for text, a := range map[string]archive.Archive{
		"no bucket is configured":        s.local,
		"does not contain them":          empty,
		"belongs to a different archive": must(New(s.local, Config{Bucket: other.cfg.Bucket})),
	} {
		_, err := s.rt.Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: a, Durability: runtime.Batch(10_000)})
		if !errors.Is(err, evtlog.ErrUnreachable) || !strings.Contains(err.Error(), text) {
			t.Errorf("Open returns %v, want %q", err, text)
		}
		check(must(s.rt.Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: a, ReadOnly: true})).Close(s.ctx))
	}

	s.s3.Fail(s3test.Unavailable)
	s.openStream()
	s.append(1)
	check(s.orders.Close(s.ctx))

	must(empty.Restore(s.ctx, stream)) // the operator accepts the loss
	must(s.startRuntime().Open(s.ctx, runtime.StreamConfig{Name: stream, Archive: empty, Durability: runtime.Batch(10_000)}))
}

func TestSecondArchiveCannotModifyObjects(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*fixture){
		"it has the same ids":      func(*fixture) {},
		"its records have expired": func(w *fixture) { check(w.Drop(w.ctx, stream, archive.Floor{Deleted: id(130)})) },
		"it had another bucket": func(w *fixture) {
			check(must(New(w.local, Config{Bucket: w.t.TempDir()})).uploadAndDrop(w.ctx, stream, id(140), evtid.ID{}))
			_, err := w.Restore(w.ctx, stream)
			w.wantError(err, "restore into an empty archive")
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t)
			w.add(1, 120)
			check(w.Upload(w.ctx, stream))
			second := &fixture{t: t, ctx: w.ctx, Archive: w.newArchive(archivetest.NewMemory())}
			second.add(1, 140)
			prepare(second)
			objects, dropped := must(w.listAll(w.ctx, stream)), second.floor().Dropped

			w.wantError(second.Upload(w.ctx, stream), "belongs to a different archive")
			_, err := second.Erase(w.ctx, stream, evtid.Max, "k3")
			w.wantError(err, "belongs to a different archive")
			if !slices.Equal(objects, must(w.listAll(w.ctx, stream))) || second.floor().Dropped != dropped {
				t.Fatal("objects have changed, or records were dropped")
			}
			w.add(121, 125)
			check(w.Upload(w.ctx, stream))
			w.checkAll()
		})
	}
}

// The archive has dropped nothing yet, so it could fill the wrong bucket.
func TestErasureRejectsAWrongEmptyBucket(t *testing.T) {
	w := newFixture(t)
	w.add(1, 120)
	check(w.uploadAndDrop(w.ctx, stream, id(120), evtid.ID{}))
	wrong := must(New(w.local, Config{Bucket: t.TempDir()}))
	for _, keys := range [][]string{{"k3"}, nil} { // a deletion checks its bucket without keys
		_, err := wrong.Erase(w.ctx, stream, evtid.Max, keys...)
		w.wantError(err, "specify the bucket that your programs use")
	}
	if len(must(wrong.listAll(w.ctx, stream))) > 0 || !w.floor().Dropped.IsZero() {
		t.Fatal("records have moved to the wrong bucket")
	}
	w.checkAll()

	check(wrong.Upload(w.ctx, stream)) // the application has switched to this bucket
	if must(wrong.Erase(w.ctx, stream, evtid.Max, "k3")) == 0 {
		t.Error("nothing was erased")
	}
}

func TestCompactRemovesErasedRecordThatSharedABlock(t *testing.T) {
	w, path := newFixture(t), filepath.Join(t.TempDir(), "archive.db")
	file := must(filestore.Open(path))
	defer file.Close()
	w.Archive = w.newArchive(file)
	w.add(1, 3)
	inFile := func() bool {
		log, _ := os.ReadFile(filestore.WALPath(path))
		return bytes.Contains(append(log, must(os.ReadFile(path))...), []byte(`{"n":1}`))
	}
	before := inFile()
	must(w.Erase(w.ctx, stream, evtid.Max, "k1"))
	check(file.Compact(w.ctx, io.Discard))
	if after := inFile(); !before || after {
		t.Fatalf("the file has the record before: %t, afterwards: %t", before, after)
	}
}
