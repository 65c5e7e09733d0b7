package filestore

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/long"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func countRows(t *testing.T, store *Store, bucket []byte) (n int) {
	t.Helper()
	must(t, store.walk(bucket, func(_, _ []byte) error { n++; return nil }, t.Context().Err))
	return n
}

// appendNoise appends records of 64 KiB, each in its own block and with its own key.
func appendNoise(t *testing.T, store *Store, from, to int) {
	t.Helper()
	for n := from; n <= to; n++ {
		_, err := store.Append(t.Context(), feed, id(n-1), []evtlog.Record{archivetest.Noise(strconv.Itoa(n), n, 64<<10)})
		must(t, err)
	}
	must(t, store.Checkpoint())
}

func TestConformanceWithDroppedRecords(t *testing.T) {
	t.Parallel()
	archivetest.RunDropped(t, open(t))
}

func TestGCDeletesOnlyObsoleteEntries(t *testing.T) {
	t.Parallel()
	ctx, store := t.Context(), withoutWAL(open(t))
	store.runSizes.newest = 1 // each key gets a run of its own
	collect := func(when string, before time.Time, blocks, keys int) {
		t.Helper()
		must(t, store.CollectGarbage(ctx, before))
		if c, k := int(verify(t, store).Blocks), countRows(t, store, bucketKeys); c != blocks || k != keys {
			t.Errorf("%s: %d blocks and %d keys, want %d and %d", when, c, k, blocks, keys)
		}
	}
	appendTo(t, store, other, 1, 5)
	appendNoise(t, store, 1, 6)
	must(t, store.Drop(ctx, other, archive.Floor{Deleted: id(4)}))
	must(t, store.Drop(ctx, feed, archive.Floor{Deleted: id(2), Dropped: id(4)}))
	collect("young entries", time.Now().Add(-time.Hour), 7, 4)

	s, err := store.Snapshot()
	must(t, err)
	during := time.Now()
	collect("during a snapshot", endOfTime, 7, 4)
	_, err = io.Copy(io.Discard, s)
	must(t, err)
	collect("just after a snapshot", during, 7, 4)
	collect("later", endOfTime, 3, 4)
	if streams, _ := store.Streams(); streams[0].Records != 2 || countRows(t, store, bucketUnindexed) != 1 {
		t.Errorf("%+v, %d unindexed entries", streams, countRows(t, store, bucketUnindexed))
	}

	must(t, store.Drop(ctx, feed, archive.Floor{Deleted: id(6)}))
	collect("everything is deleted", endOfTime, 1, 0)
	if streams, _ := store.Streams(); streams[0].Records != 0 || streams[0].Watermark != id(6) {
		t.Errorf("%+v", streams)
	}
	appendNoise(t, store, 7, 7)
}

func TestGCKeepsNewestChainCheckpoints(t *testing.T) {
	t.Parallel()
	store := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	must(t, store.update(func(tx *bbolt.Tx) error {
		a := store.newApplier(tx)
		_, _, err := a.apply(entry(t, (keptChains+9)*ChainInterval, 0, 1, 1))
		return errors.Join(err, a.save())
	}))
	must(t, store.CollectGarbage(t.Context(), endOfTime))
	if n := countRows(t, store, bucketChains); n != keptChains {
		t.Errorf("%d chains", n)
	}
}

func TestGCBoundsFileSize(t *testing.T) {
	t.Parallel()
	store := open(t)
	for n := 10; n <= 100; n += 10 {
		appendNoise(t, store, n-9, n)
		must(t, store.Drop(t.Context(), feed, archive.Floor{Deleted: id(n - 5)}))
		must(t, store.CollectGarbage(t.Context(), endOfTime))
	}
	if info, _ := os.Stat(store.path); info.Size() > 2<<20 {
		t.Errorf("%d bytes for at most 1 MiB of records", info.Size())
	}
}

// A flipped bit in a floor or in the index must not make the collector delete records.
func TestGCStopsAtDamage(t *testing.T) {
	t.Parallel()
	for name, at := range map[string]int{"floors": 9, "index": 7} {
		store := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
		appendNoise(t, store, 1, 3)
		must(t, store.Drop(t.Context(), feed, archive.Floor{Deleted: id(1)}))
		must(t, store.update(func(tx *bbolt.Tx) error {
			c := tableOf(tx, []byte(name)).Cursor()
			c.Seek([]byte(feed))
			b := bytes.Clone(c.row.stored)
			b[at] ^= 2
			return c.t.rows.Put(c.row.key, b)
		}))
		wantError(t, name, store.CollectGarbage(t.Context(), endOfTime), archive.ErrCorrupt)
		_, err := store.Entry(3)
		must(t, err)
		_, err = store.Verify(t.Context())
		wantError(t, name, err, archive.ErrCorrupt)
	}
}

func TestReadOvertakenByGCReportsGap(t *testing.T) {
	t.Parallel()
	store := open(t)
	appendNoise(t, store, 1, 4)
	var end error
	for _, end = range store.Read(t.Context(), feed, archive.Range{}) {
		must(t, store.Drop(t.Context(), feed, archive.Floor{Deleted: id(3)}))
		must(t, store.CollectGarbage(t.Context(), endOfTime))
	}
	if gap := tier.AsGap(end); gap == nil || gap.After != id(1) || gap.To != id(3) {
		t.Error(end)
	}
}

func TestSnapshotExcludesLaterWrites(t *testing.T) {
	t.Parallel()
	store := open(t)
	appendTo(t, store, feed, 1, 5)
	s, err := store.Snapshot()
	must(t, err)
	appendNoise(t, store, 6, 7)
	must(t, store.Drop(t.Context(), feed, archive.Floor{Deleted: id(6)}))
	data, err := io.ReadAll(s)
	if err != nil || int64(len(data)) != s.Size {
		t.Fatalf("%d of %d bytes: %v", len(data), s.Size, err)
	}
	_, err = Load(store.path+".part", bytes.NewReader(data[:150]))
	if err == nil {
		t.Fatal("a snapshot without its end was loaded")
	}
	loaded, err := Load(store.path+".part", bytes.NewReader(data))
	must(t, err)
	defer loaded.Close()
	verify(t, loaded)
	wantRecords(t, loaded, feed, 5)
}

// exiting ends the process at the first write.
type exiting struct{}

func (exiting) Write([]byte) (int, error) { os.Exit(0); return 0, nil }

var _ = addChild("compact", func(path string) error {
	store, err := Open(path)
	if err != nil {
		return err
	}
	return store.Compact(context.Background(), exiting{})
})

func TestCompactSucceedsAfterInterruptedCompaction(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "archive.db")
	store := openAt(t, path)
	appendTo(t, store, other, 1, 5)
	appendNoise(t, store, 1, 9)
	must(t, store.Drop(t.Context(), feed, archive.Floor{Dropped: id(9)}))
	state, unapplied := store.State(), entry(t, store.Last()+1, 9, 10, 10)
	storeEntries(t, store, unapplied)
	must(t, errors.Join(store.SetIdentity("cluster", "member"), store.Close()))
	secret := []byte(archivetest.Noise("", 9, 32).Fields[1].Value)
	before, _ := os.ReadFile(path)

	must(t, startChild("compact", path).Run())
	_, err := os.Stat(path + ".compact")
	must(t, err)
	must(t, openAt(t, path).Compact(t.Context(), io.Discard))

	after, _ := os.ReadFile(path)
	files, _ := os.ReadDir(filepath.Dir(path))
	limit := max(len(before)/4, 24*os.Getpagesize()) // pages have 16 KiB on Apple silicon
	if !bytes.Contains(before, secret) || bytes.Contains(after, secret) || len(after) > limit || len(files) != 1 {
		t.Errorf("%d bytes of %d are left in %v; with the dropped record: %t", len(after), len(before), files, bytes.Contains(after, secret))
	}
	store = openAt(t, path)
	wantRecords(t, store, other, 5)
	if _, member := store.Identity(); member != "member" || store.State() != state || store.Last() != unapplied.Sequence || countRows(t, store, bucketKeys) != 1 {
		t.Errorf("member %q, state %v, last entry %d", member, store.State(), store.Last())
	}
}

func TestLongGCKeepsPaceWithAppendsAboveFreeSpaceLimit(t *testing.T) {
	long.Test(t)
	t.Parallel()
	store := open(t)
	appendNoise(t, store, 1, 1500)
	must(t, store.CollectGarbage(t.Context(), endOfTime))
	must(t, store.Drop(t.Context(), feed, archive.Floor{Deleted: id(1500)}))
	for n, before := 1500, 0; n < 1800; n += 100 {
		must(t, store.CollectGarbage(t.Context(), endOfTime))
		collected := n - countRows(t, store, bucketIndex)
		if free := store.freeBytes(); free < maxFreeBytes || free > maxFreeBytes+3*gcStepBytes || collected <= before {
			t.Fatalf("after %d records: %d bytes are free, collected up to %d", n, free, collected)
		}
		before = collected
		appendNoise(t, store, n+1, n+100)
	}
}

// Open must report this state as damage, because Raft would otherwise fail to start.
func TestOpenRejectsGCBoundaryBeyondLog(t *testing.T) {
	t.Parallel()
	store := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	appendTo(t, store, feed, 1, 5)
	must(t, store.update(func(tx *bbolt.Tx) error { return tableOf(tx, bucketState).Put(keyLastCollected, sequenceKey(1<<48)) }))
	must(t, store.Close())
	_, err := Open(store.path)
	wantError(t, "open", err, archive.ErrCorrupt)
}
