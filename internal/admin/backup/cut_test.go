package backup_test

import (
	"bytes"
	"context"
	"iter"
	"path/filepath"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/admin/backup"
)

// These streams are copied before and after orders.
const (
	accounts evtlog.StreamName = "shop/accounts"
	payments evtlog.StreamName = "shop/payments"
)

func (d testDir) list(context.Context) ([]archive.Stream, error) { return d.file.Streams() }

func (d testDir) watermark(stream evtlog.StreamName) evtlog.ID {
	d.t.Helper()
	w, err := d.file.Watermark(d.t.Context(), stream)
	check(d.t, err)
	return w
}

// addEverywhere stores record n in orders, in its positions, and in the other streams.
func (d testDir) addEverywhere(n int, others ...evtlog.StreamName) {
	d.t.Helper()
	for _, stream := range append(others, orders) {
		_, err := d.Append(d.t.Context(), stream, d.watermark(stream), []evtlog.Record{record("bob", n)})
		check(d.t, err)
	}
	d.storePositions(n)
}

// wantCut checks that the backup ends between two calls of addEverywhere.
func wantCut(t *testing.T, saved testDir) {
	t.Helper()
	want := saved.watermark(orders)
	for _, stream := range []evtlog.StreamName{accounts, payments, orders.Positions()} {
		if got := saved.watermark(stream); got != want {
			t.Errorf("%s ends at %s, but %s ends at %s", stream, got, orders, want)
		}
	}
	if n := len(saved.read("bob")); id(n) != want {
		t.Errorf("%s contains %d records up to %s", orders, n, want)
	}
}

// busyArchive calls beforeRead before each read.
type busyArchive struct {
	archive.Archive
	beforeRead func(evtlog.StreamName)
}

func (a busyArchive) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	a.beforeRead(stream)
	return a.Archive.Read(ctx, stream, r)
}

func create(t *testing.T, src backup.Store, list backup.Lister) testDir {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "backup")
	_, err := backup.Create(t.Context(), dir, src, list)
	check(t, err)
	return open(t, dir)
}

func TestBackupOfBusyArchiveIsAConsistentCut(t *testing.T) {
	t.Parallel()
	d := open(t, t.TempDir())
	n := 1
	d.addEverywhere(n, accounts) // payments is created during the backup
	busy := busyArchive{d.file, func(stream evtlog.StreamName) {
		if stream.IsInternal() {
			return
		}
		n++
		d.addEverywhere(n, accounts, payments)
		check(t, d.Upload(t.Context(), orders))
	}}
	wantCut(t, create(t, backup.Store{Archive: busy, Bucket: d.dir.History()}, d.list))
}

func TestCutIsTakenAgainIfItsPositionsWereDropped(t *testing.T) {
	t.Parallel()
	d := open(t, t.TempDir())
	n := 0
	wantCut(t, create(t, d.store(), func(ctx context.Context) ([]archive.Stream, error) {
		streams, err := d.list(ctx)
		if n < 3 {
			n++
			d.addEverywhere(n, accounts, payments)
		}
		return streams, err
	}))
}

func TestBackupOmitsAStreamThatWasDeletedBeforeTheCut(t *testing.T) {
	t.Parallel()
	d := newPopulatedDir(t)
	lists := 0
	saved := create(t, d.store(), func(ctx context.Context) ([]archive.Stream, error) {
		lists++
		if lists == 2 {
			d.expire(8)
			check(t, d.file.Drop(ctx, orders.Positions(), archive.Floor{Deleted: id(11)}))
			d.add(12, "eve")
		}
		return d.list(ctx)
	})
	wantContents(t, saved.store(), d.store())
}

// A running server sends its archive file as an export.
func TestExportOfBusyFileIsAConsistentCut(t *testing.T) {
	t.Parallel()
	d, saved := open(t, t.TempDir()), open(t, t.TempDir())
	n := 1
	d.addEverywhere(n, accounts, payments)
	export, err := d.file.Export()
	check(t, err)
	defer export.Close()
	check(t, export.Send(func(command []byte) error {
		n++
		d.addEverywhere(n, accounts, payments)
		return saved.file.Import(t.Context(), [][]byte{bytes.Clone(command)})
	}))
	wantCut(t, saved)
}

func TestBackupContainsTheCheckpointOfDeadlines(t *testing.T) {
	t.Parallel()
	d := newPopulatedDir(t)
	want, err := d.file.Append(t.Context(), orders.Deadlines(), evtlog.ID{}, []evtlog.Record{record("", 8)})
	check(t, err)
	for _, saved := range []testDir{create(t, d.store(), d.list), restore(t, d.backUp())} {
		if got := saved.watermark(orders.Deadlines()); got != want {
			t.Errorf("the checkpoint is %q, want %s", got, want)
		}
	}
}
