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

func rows(t *testing.T, v *Store, bucket []byte) (n int) {
	t.Helper()
	must(t, v.walk(bucket, func(_, _ []byte) error { n++; return nil }, t.Context().Err))
	return n
}

// appendNoise appends records of 64 KiB, each in its own commit and with its own key.
func appendNoise(t *testing.T, v *Store, from, to int) {
	t.Helper()
	for n := from; n <= to; n++ {
		_, err := v.Append(t.Context(), feed, id(n-1), []evtlog.Record{archivetest.Noise(strconv.Itoa(n), n, 64<<10)})
		must(t, err)
	}
}

func TestDropped(t *testing.T) {
	t.Parallel()
	archivetest.RunDropped(t, open(t))
}

func TestSweep(t *testing.T) {
	t.Parallel()
	ctx, v := t.Context(), open(t)
	v.runSizes.row = 1 // each key gets a run of its own
	sweep := func(when string, before time.Time, commits, keys int) {
		t.Helper()
		must(t, v.CollectGarbage(ctx, before))
		if c, k := int(verify(t, v).Blocks), rows(t, v, bucketKeys); c != commits || k != keys {
			t.Errorf("%s: %d commits and %d keys, want %d and %d", when, c, k, commits, keys)
		}
	}
	appendTo(t, v, other, 1, 5)
	appendNoise(t, v, 1, 6)
	must(t, v.Drop(ctx, other, archive.Floor{Deleted: id(4)}))
	must(t, v.Drop(ctx, feed, archive.Floor{Deleted: id(2), Dropped: id(4)}))
	sweep("young entries", time.Now().Add(-time.Hour), 7, 4)

	s, err := v.Snapshot()
	must(t, err)
	during := time.Now()
	sweep("during a snapshot", endOfTime, 7, 4)
	_, err = io.Copy(io.Discard, s)
	must(t, err)
	sweep("just after a snapshot", during, 7, 4)
	sweep("later", endOfTime, 3, 4)
	if streams, _ := v.Streams(); streams[0].Records != 2 || rows(t, v, bucketSpent) != 1 {
		t.Errorf("%+v, %d spent entries", streams, rows(t, v, bucketSpent))
	}

	must(t, v.Drop(ctx, feed, archive.Floor{Deleted: id(6)}))
	sweep("everything is deleted", endOfTime, 1, 0)
	if streams, _ := v.Streams(); streams[0].Records != 0 || streams[0].Watermark != id(6) {
		t.Errorf("%+v", streams)
	}
	appendNoise(t, v, 7, 7)
}

func TestSweepKeepsTheNewestChains(t *testing.T) {
	t.Parallel()
	v := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	must(t, v.update(func(tx *bbolt.Tx) error {
		a := v.newApplier(tx)
		_, _, err := a.apply(entry(t, (keptChains+9)*ChainInterval, 0, 1, 1))
		return errors.Join(err, a.save())
	}))
	must(t, v.CollectGarbage(t.Context(), endOfTime))
	if n := rows(t, v, bucketChains); n != keptChains {
		t.Errorf("%d chains", n)
	}
}

func TestTheFileStopsGrowing(t *testing.T) {
	t.Parallel()
	v := open(t)
	for n := 10; n <= 100; n += 10 {
		appendNoise(t, v, n-9, n)
		must(t, v.Drop(t.Context(), feed, archive.Floor{Deleted: id(n - 5)}))
		must(t, v.CollectGarbage(t.Context(), endOfTime))
	}
	if info, _ := os.Stat(v.path); info.Size() > 2<<20 {
		t.Errorf("%d bytes for at most 1 MiB of records", info.Size())
	}
}

// A flipped bit in a floor or in the index must not cost records.
func TestSweepStopsAtDamage(t *testing.T) {
	t.Parallel()
	for name, at := range map[string]int{"floors": 9, "index": 7} {
		v := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
		appendNoise(t, v, 1, 3)
		must(t, v.Drop(t.Context(), feed, archive.Floor{Deleted: id(1)}))
		must(t, v.update(func(tx *bbolt.Tx) error {
			k, b := tx.Bucket([]byte(name)).Cursor().Seek([]byte(feed))
			b = bytes.Clone(b)
			b[at] ^= 2
			return tx.Bucket([]byte(name)).Put(k, b)
		}))
		wantError(t, name, v.CollectGarbage(t.Context(), endOfTime), archive.ErrCorrupt)
		_, err := v.Entry(3)
		must(t, err)
		_, err = v.Verify(t.Context())
		wantError(t, name, err, archive.ErrCorrupt)
	}
}

func TestSweepOvertakesARead(t *testing.T) {
	t.Parallel()
	v := open(t)
	appendNoise(t, v, 1, 4)
	var end error
	for _, end = range v.Read(t.Context(), feed, archive.Range{}) {
		must(t, v.Drop(t.Context(), feed, archive.Floor{Deleted: id(3)}))
		must(t, v.CollectGarbage(t.Context(), endOfTime))
	}
	if gap := tier.AsGap(end); gap == nil || gap.After != id(1) || gap.To != id(3) {
		t.Error(end)
	}
}

func TestSnapshotIsOfOneMoment(t *testing.T) {
	t.Parallel()
	v := open(t)
	appendTo(t, v, feed, 1, 5)
	s, err := v.Snapshot()
	must(t, err)
	appendNoise(t, v, 6, 7)
	must(t, v.Drop(t.Context(), feed, archive.Floor{Deleted: id(6)}))
	data, err := io.ReadAll(s)
	if err != nil || int64(len(data)) != s.Size {
		t.Fatalf("%d of %d bytes: %v", len(data), s.Size, err)
	}
	_, err = Load(v.path+".part", bytes.NewReader(data[:150]))
	if err == nil {
		t.Fatal("a snapshot without its end was loaded")
	}
	loaded, err := Load(v.path+".part", bytes.NewReader(data))
	must(t, err)
	defer loaded.Close()
	verify(t, loaded)
	wantHolds(t, loaded, feed, 5)
}

// exiting ends the process at the first write.
type exiting struct{}

func (exiting) Write([]byte) (int, error) { os.Exit(0); return 0, nil }

var _ = addChild("compact", func(path string) error {
	v, err := Open(path)
	if err != nil {
		return err
	}
	return v.Compact(context.Background(), exiting{})
})

func TestCompactAfterACrash(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "archive.db")
	v := openAt(t, path)
	appendTo(t, v, other, 1, 5)
	appendNoise(t, v, 1, 9)
	must(t, v.Drop(t.Context(), feed, archive.Floor{Dropped: id(9)}))
	state, unapplied := v.State(), entry(t, v.Last()+1, 9, 10, 10)
	store(t, v, unapplied)
	must(t, errors.Join(v.SetIdentity("cluster", "member"), v.Close()))
	secret := []byte(archivetest.Noise("", 9, 32).Fields[1].Value)
	before, _ := os.ReadFile(path)

	must(t, startChild("compact", path).Run())
	_, err := os.Stat(path + ".compact")
	must(t, err)
	must(t, openAt(t, path).Compact(t.Context(), io.Discard))

	after, _ := os.ReadFile(path)
	files, _ := os.ReadDir(filepath.Dir(path))
	if !bytes.Contains(before, secret) || bytes.Contains(after, secret) || len(after) > len(before)/4 || len(files) != 1 {
		t.Errorf("%d bytes of %d are left in %v; with the dropped record: %t", len(after), len(before), files, bytes.Contains(after, secret))
	}
	v = openAt(t, path)
	wantHolds(t, v, other, 5)
	if _, member := v.Identity(); member != "member" || v.State() != state || v.Last() != unapplied.Sequence || rows(t, v, bucketKeys) != 1 {
		t.Errorf("member %q, state %v, last entry %d", member, v.State(), v.Last())
	}
}

func TestLongSweepKeepsPaceAboveTheFreeLimit(t *testing.T) {
	long.Test(t)
	t.Parallel()
	v := open(t)
	appendNoise(t, v, 1, 1500)
	must(t, v.CollectGarbage(t.Context(), endOfTime))
	must(t, v.Drop(t.Context(), feed, archive.Floor{Deleted: id(1500)}))
	for n, before := 1500, 0; n < 1800; n += 100 {
		must(t, v.CollectGarbage(t.Context(), endOfTime))
		swept := n - rows(t, v, bucketIndex)
		if free := v.freeBytes(); free < maxFree || free > maxFree+3*sweepBytes || swept <= before {
			t.Fatalf("after %d records: %d bytes are free, swept up to %d", n, free, swept)
		}
		before = swept
		appendNoise(t, v, n+1, n+100)
	}
}

// A node reports a file that is damaged. With such a cut, raft would fail to start instead.
func TestACutBeyondTheLogIsDamage(t *testing.T) {
	t.Parallel()
	v := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	appendTo(t, v, feed, 1, 5)
	must(t, v.update(func(tx *bbolt.Tx) error { return tableOf(tx, bucketState).Put(keyCut, sequenceKey(1<<48)) }))
	must(t, v.Close())
	_, err := Open(v.path)
	wantError(t, "open", err, archive.ErrCorrupt)
}
