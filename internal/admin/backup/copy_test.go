package backup_test

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/s3test"
)

func (d testDir) store() backup.Store { return backup.Store{Archive: d.file, Bucket: d.dir.History()} }

// copyOrders plans and runs a copy, and returns the number of records.
func copyOrders(ctx context.Context, dst, src backup.Store) (int, error) {
	plan, err := backup.Plan(ctx, dst, src, orders)
	if err != nil {
		return 0, err
	}
	records, _, err := plan.Run(ctx)
	return records, err
}

// storePositions appends a record to the positions stream, and drops the one before, as an archiver does.
func (d testDir) storePositions(n int) {
	d.t.Helper()
	ctx := d.t.Context()
	prev, err := d.file.Watermark(ctx, orders.Positions())
	check(d.t, err)
	_, err = d.file.Append(ctx, orders.Positions(), prev, []evtlog.Record{record("", n)})
	check(d.t, err)
	check(d.t, d.file.Drop(ctx, orders.Positions(), archive.Floor{Deleted: prev}))
}

// newPopulatedDir returns a directory with an erased record, five in the bucket only, and two in the archive only.
// It has a dead letter and positions.
func newPopulatedDir(t *testing.T) testDir {
	d := open(t, t.TempDir())
	d.add(1, "bob", "ada", "eve")
	d.add(4, "bob", "eve", "bob")
	d.erase("ada")
	d.add(7, "bob", "")
	_, err := d.Append(t.Context(), orders.Dead(), evtlog.ID{}, []evtlog.Record{record("eve", 9)})
	check(t, err)
	d.storePositions(10)
	d.storePositions(11)
	return d
}

// contents returns the records, the dead letters and the newest positions of a store, also by key.
func contents(t *testing.T, s backup.Store) (all [][]evtlog.Record) {
	t.Helper()
	a, err := s.Tiered()
	check(t, err)
	for _, stream := range []evtlog.StreamName{orders, orders.Dead(), orders.Positions()} {
		for _, key := range []string{"", "ada", "bob", "eve"} {
			var records []evtlog.Record
			for r, err := range a.Read(t.Context(), stream, archive.Range{Key: key}) {
				check(t, err)
				records = append(records, evtlog.Record{ID: r.ID, Fields: r.Fields})
			}
			all = append(all, records)
		}
	}
	return all
}

func wantContents(t *testing.T, got, want backup.Store) {
	t.Helper()
	if g, w := contents(t, got), contents(t, want); !reflect.DeepEqual(g, w) {
		t.Errorf("the copy has\n%v, want\n%v", g, w)
	}
}

func TestACopyBringsEverythingIntoS3(t *testing.T) {
	t.Parallel()
	ctx, src, remote := t.Context(), newPopulatedDir(t), s3test.Start()
	defer remote.Close()
	dst := backup.Store{Archive: open(t, t.TempDir()).file, Bucket: remote.URL, S3: s3.Open}
	remote.Fail(func(w http.ResponseWriter, r *http.Request) bool {
		return r.Method == http.MethodPut && s3test.Denied(w, r)
	})
	if n, err := copyOrders(ctx, dst.DryRun(), src.store()); n != 7 || err != nil {
		t.Fatalf("a dry run: %d records, %v", n, err)
	}
	remote.Fail(nil)
	for range 2 {
		if n, err := copyOrders(ctx, dst, src.store()); n != 7 || err != nil {
			t.Fatalf("%d records, %v", n, err)
		}
		wantContents(t, dst, src.store())
	}
	if spans, err := dst.Archive.Spans(ctx, orders, archive.Range{Key: "new"}, 1); len(spans) > 0 || err != nil {
		t.Errorf("a new key would need the bucket: %v, %v", spans, err)
	}
	tiered, err := history.New(dst.Archive, history.Config{Bucket: remote.URL, S3: s3.Open})
	check(t, err)
	if n, err := tiered.Erase(ctx, orders, evtid.Max, "bob"); n != 4 || err != nil {
		t.Errorf("the copy does not continue its bucket: %d erased, %v", n, err)
	}
}

// failingArchive is an archive whose writes fail once it has accepted a number of them.
type failingArchive struct {
	archive.Archive
	left *int
}

var errInterrupted = errors.New("interrupted")

func (f failingArchive) spend() error {
	*f.left--
	if *f.left < 0 {
		return errInterrupted
	}
	return nil
}

func (f failingArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtlog.ID, records []evtlog.Record) (evtlog.ID, error) {
	if err := f.spend(); err != nil {
		return evtlog.ID{}, err
	}
	return f.Archive.Append(ctx, stream, prev, records)
}

func (f failingArchive) Drop(ctx context.Context, stream evtlog.StreamName, to archive.Floor, keys ...archive.KeySpan) error {
	if err := f.spend(); err != nil {
		return err
	}
	return f.Archive.Drop(ctx, stream, to, keys...)
}

func TestInterruptedCopyCanBeResumed(t *testing.T) {
	t.Parallel()
	ctx, src := t.Context(), newPopulatedDir(t)
	check(t, src.Drop(ctx, orders, archive.Floor{Deleted: id(1)}))
	for writes := 0; ; writes++ {
		dst := backup.Store{Archive: archivetest.NewMemory(), Bucket: t.TempDir()}
		_, err := copyOrders(ctx, backup.Store{Archive: failingArchive{dst.Archive, new(writes)}, Bucket: dst.Bucket}, src.store())
		if err == nil {
			return
		}
		if !errors.Is(err, errInterrupted) {
			t.Fatal(err)
		}
		if w, _ := dst.Archive.Watermark(ctx, orders.Positions()); !w.IsZero() {
			t.Errorf("after %d writes the groups are ahead of the records", writes)
		}
		if n, err := copyOrders(ctx, dst, src.store()); n != 6 || err != nil {
			t.Fatalf("repeated after %d writes: %d records, %v", writes, n, err)
		}
		wantContents(t, dst, src.store())
	}
}

func TestACopyWithoutTheBucketIsRejected(t *testing.T) {
	t.Parallel()
	src := newPopulatedDir(t)
	for name, c := range map[string]struct{ from, to string }{
		"the target has none":       {src.dir.History(), ""},
		"neither has one":           {"", ""},
		"the source has none":       {"", t.TempDir()},
		"the source's is empty":     {t.TempDir(), t.TempDir()},
		"the source's is another's": {newPopulatedDir(t).dir.History(), t.TempDir()},
	} {
		_, err := backup.Plan(t.Context(), backup.Store{Archive: archivetest.NewMemory(), Bucket: c.to}, backup.Store{Archive: src.file, Bucket: c.from}, orders)
		if !errors.Is(err, backup.ErrBucketNeeded) {
			t.Errorf("%s: %v", name, err)
		}
	}
	dir := filepath.Join(t.TempDir(), "backup")
	_, err := backup.Create(t.Context(), dir, backup.Store{Archive: src.file}, src.list)
	if left, _ := os.ReadDir(filepath.Dir(dir)); !errors.Is(err, backup.ErrBucketNeeded) || len(left) > 0 {
		t.Errorf("a backup: %v, and %v is left", err, left)
	}
}

func TestCopyIntoDivergedTargetIsRejected(t *testing.T) {
	t.Parallel()
	plain := func(t *testing.T) testDir {
		d := open(t, t.TempDir())
		d.add(3, "bob", "eve")
		d.storePositions(11)
		return d
	}
	onlyTheBucket := func(d testDir) backup.Store {
		check(d.t, d.Upload(d.t.Context(), orders))
		return backup.Store{Archive: archivetest.NewMemory(), Bucket: d.dir.History()}
	}
	for name, fill := range map[string]func(dst, src testDir) backup.Store{
		"older records":           func(d, _ testDir) backup.Store { d.add(2, "joe"); return d.store() },
		"newer records":           func(d, _ testDir) backup.Store { d.add(20, "joe"); return d.store() },
		"the same ids":            func(d, _ testDir) backup.Store { d.add(3, "joe", "joe"); return d.store() },
		"groups":                  func(d, _ testDir) backup.Store { d.storePositions(20); return d.store() },
		"a bucket of older ones":  func(d, _ testDir) backup.Store { d.add(2, "joe"); return onlyTheBucket(d) },
		"a bucket of newer ones":  func(d, _ testDir) backup.Store { d.add(20, "joe"); return onlyTheBucket(d) },
		"records in their bucket": func(d, _ testDir) backup.Store { d.add(19, "joe", "ada"); d.erase("ada"); return d.store() },
		"the stream is deleted": func(d, src testDir) backup.Store {
			_, err := copyOrders(d.t.Context(), d.store(), src.store())
			check(d.t, errors.Join(err, d.Drop(d.t.Context(), orders, archive.Floor{Deleted: id(8)})))
			return d.store()
		},
		"a copy that went another way": func(d, src testDir) backup.Store {
			_, err := copyOrders(d.t.Context(), d.store(), src.store())
			check(d.t, err)
			d.add(21, "joe")
			src.add(20, "bob")
			return d.store()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for kind, src := range map[string]testDir{"without history": plain(t), "with history": newPopulatedDir(t)} {
				_, err := backup.Plan(t.Context(), fill(open(t, t.TempDir()), src), src.store(), orders)
				if !errors.Is(err, backup.ErrConflict) {
					t.Errorf("a source %s: %v", kind, err)
				}
			}
		})
	}
}

func TestABucketThatOutlivedTheBackupKeepsItsErasuresAndItsNewerRecords(t *testing.T) {
	t.Parallel()
	ctx, lost, dir := t.Context(), newPopulatedDir(t), filepath.Join(t.TempDir(), "backup")
	streams, err := backup.Create(ctx, dir, lost.store(), lost.list)
	if err != nil || len(streams) != 2 || streams[0].Records != 7 || streams[1].Records != 1 {
		t.Fatalf("%+v, %v", streams, err)
	}
	saved := open(t, dir)
	wantContents(t, saved.store(), lost.store())
	lost.add(12, "eve")
	lost.erase("bob")

	for _, src := range []backup.Store{saved.store(), {Archive: saved.file}} {
		dst := backup.Store{Archive: archivetest.NewMemory(), Bucket: lost.dir.History()}
		if n, err := copyOrders(ctx, dst, src); n != 4 || err != nil {
			t.Fatalf("%d records, %v", n, err)
		}
		wantContents(t, dst, lost.store())
	}
}

func TestACopyMovesOnlyTheBucket(t *testing.T) {
	t.Parallel()
	ctx, d, dir := t.Context(), newPopulatedDir(t), filepath.Join(t.TempDir(), "backup")
	_, err := backup.Create(ctx, dir, d.store(), d.list)
	check(t, err)
	d.add(12, "eve")
	moved := backup.Store{Archive: d.file, Bucket: t.TempDir()}
	_, err = copyOrders(ctx, moved, open(t, dir).store())
	check(t, err)
	wantContents(t, moved, d.store())

	d.erase("eve") // the backup lacks the records that this moves to the bucket
	d.add(13, "bob")
	if _, err := backup.Plan(ctx, backup.Store{Archive: d.file, Bucket: t.TempDir()}, backup.Store{Archive: d.file, Bucket: moved.Bucket}, orders); !errors.Is(err, backup.ErrBucketNeeded) {
		t.Errorf("a bucket that ends below the floor: %v", err)
	}
}

func TestACopyKeepsStoredGapsAndHasNoExpiredBytes(t *testing.T) {
	t.Parallel()
	ctx, src, dst := t.Context(), open(t, t.TempDir()), open(t, t.TempDir())
	lose := func(after, to int) {
		check(t, src.Drop(ctx, orders, archive.Floor{Lost: []archive.Span{{First: id(after).Next(), Last: id(to)}}}))
	}
	src.add(1, "eve", "ada", "bob")
	lose(3, 4)
	src.add(5, "bob")
	src.erase("ada")
	lose(5, 7)
	src.add(8, "bob")
	lose(8, 9)
	check(t, src.Drop(ctx, orders, archive.Floor{Deleted: id(1)}))
	_, err := copyOrders(ctx, dst.store(), src.store())
	check(t, err)
	wantSame(t, dst, src, "bob", "eve")
	if files := dst.files(); containsRecord(files, 1) || containsRecord(files, 2) || !containsRecord(files, 8) {
		t.Error("the copy has an expired or an erased record")
	}
}

func TestACopyOfManyRecordsContinuesAnOlderOne(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	src, dst := backup.Store{Archive: archivetest.NewMemory()}, backup.Store{Archive: archivetest.NewMemory()}
	var w evtlog.ID
	for records := range slices.Chunk(archivetest.Records(1, 30_010), 30_000) {
		var err error
		w, err = src.Archive.Append(ctx, orders, w, records)
		check(t, err)
		_, err = copyOrders(ctx, dst, src)
		check(t, err)
	}
	if !reflect.DeepEqual(contents(t, dst), contents(t, src)) {
		t.Error("the copy differs")
	}
}

// savedAndLost returns a backup of newPopulatedDir with one more record, which has a key, and the original.
func savedAndLost(t *testing.T) (saved, lost testDir) {
	lost = newPopulatedDir(t)
	lost.add(12, "eve")
	return restore(t, lost.backUp()), lost
}

// expire removes the records up to id(n) from the archive and from the bucket.
func (d testDir) expire(n int) {
	d.t.Helper()
	check(d.t, d.Drop(d.t.Context(), orders, archive.Floor{Deleted: id(n)}))
	check(d.t, d.Upload(d.t.Context(), orders))
}

func TestRecordsThatExpiredInTheBucketStayRemoved(t *testing.T) {
	t.Parallel()
	saved, lost := savedAndLost(t)
	lost.expire(12)
	target := backup.Store{Archive: open(t, t.TempDir()).file, Bucket: lost.dir.History()}
	for _, to := range []backup.Store{target.DryRun(), target, target} {
		n, err := copyOrders(t.Context(), to, saved.store())
		check(t, err)
		if n != 0 {
			t.Fatalf("the copy contains %d expired records", n)
		}
	}
	wantContents(t, target, lost.store())
}

func TestBucketThatLacksTheNewestRecordWithoutProofIsRejected(t *testing.T) {
	t.Parallel()
	for name, diverge := range map[string]func(saved, lost testDir){
		"the record was erased":   func(_, lost testDir) { lost.erase("eve") },
		"a fork with a new key":   func(saved, _ testDir) { saved.add(20, "new") },
		"a fork with a known key": func(saved, _ testDir) { saved.add(20, "bob") },
		"a fork without a key":    func(saved, _ testDir) { saved.add(20, "") },
		"a fork above the expired records": func(saved, lost testDir) {
			lost.expire(12)
			saved.add(20, "new")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			saved, lost := savedAndLost(t)
			diverge(saved, lost)
			lost.add(21, "joe")
			_, err := lost.Erase(t.Context(), orders, evtid.Max) // without keys, Erase only uploads
			check(t, err)
			for _, dst := range []backup.Store{lost.store(), {Archive: archivetest.NewMemory(), Bucket: lost.dir.History()}} {
				_, err := backup.Plan(t.Context(), dst, saved.store(), orders)
				if !errors.Is(err, backup.ErrConflict) {
					t.Errorf("Plan returned %v", err)
				}
			}
		})
	}
}

func TestArchiveThatKeepsWhatItsBucketRemovedIsRejected(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(testDir){
		"erased":  func(d testDir) { d.erase("eve") },
		"expired": func(d testDir) { d.expire(12) },
	} {
		saved, lost := savedAndLost(t)
		dst := open(t, t.TempDir())
		_, err := copyOrders(t.Context(), dst.store(), saved.store())
		check(t, err)
		remove(lost)
		_, err = copyOrders(t.Context(), backup.Store{Archive: dst.file, Bucket: lost.dir.History()}, saved.store())
		if !errors.Is(err, backup.ErrConflict) {
			t.Errorf("%s: the copy returned %v", name, err)
		}
	}
}
