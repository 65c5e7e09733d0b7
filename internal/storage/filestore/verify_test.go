package filestore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/long"
)

// intactFile returns the content of an archive file with many entries.
func intactFile(t *testing.T) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "archive.db")
	store, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	for n := 0; n < 3000; n += 30 {
		appendTo(t, store, feed, n+1, n+30)
	}
	appendTo(t, store, other, 1, 1000)
	if err := store.Close(); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestDamagedFileNeverReturnsWrongRecords(t *testing.T) {
	t.Parallel()
	whole := intactFile(t)
	page := os.Getpagesize()
	rnd := rand.New(rand.NewPCG(1, 2))
	harm := map[string]func(b []byte) []byte{
		"a flipped bit":    func(b []byte) []byte { b[rnd.IntN(len(b))] ^= 1 << rnd.IntN(8); return b },
		"a flipped header": func(b []byte) []byte { b[rnd.IntN(len(b)/page)*page+rnd.IntN(64)] ^= 1 << rnd.IntN(8); return b },
		"a zeroed page":    func(b []byte) []byte { clear(b[rnd.IntN(len(b)/page)*page:][:page]); return b },
		"a misplaced page": func(b []byte) []byte {
			copy(b[rnd.IntN(len(b)/page)*page:][:page], whole[rnd.IntN(len(b)/page)*page:])
			return b
		},
		"a lost end": func(b []byte) []byte { return b[:(1+rnd.IntN(len(b)/page-1))*page] },
	}
	found, records := 0, archivetest.Records(1, 3000)
	for _, name := range slices.Sorted(maps.Keys(harm)) {
		change := harm[name]
		for range 20 {
			path := filepath.Join(t.TempDir(), "archive.db")
			if err := os.WriteFile(path, change(bytes.Clone(whole)), 0o600); err != nil {
				t.Fatal(err)
			}
			store, err := Open(path)
			if err != nil {
				found++
				continue
			}
			for stream, last := range map[evtlog.StreamName]int{feed: 3000, other: 1000} {
				got, err := read(store, stream, archive.Range{})
				if err != nil {
					found++
				}
				for i, rec := range got {
					if want := records[i]; rec.ID != want.ID || rec.Fields[0] != want.Fields[0] {
						t.Fatalf("%s: record %d of %s is %#v", name, i+1, stream, rec)
					}
				}
				if err == nil && len(got) != last {
					t.Errorf("%s: %s has %d records and no error", name, stream, len(got))
				}
			}
			_ = store.Close()
		}
	}
	if found < 25 {
		t.Errorf("only %d of 100 damages were noticed", found)
	}
}

// If the newer meta page is damaged, bbolt would silently fall back to the previous transaction.
func TestOpenRejectsDamagedMetaPage(t *testing.T) {
	t.Parallel()
	whole := intactFile(t)
	for page := range 2 {
		path := filepath.Join(t.TempDir(), "archive.db")
		b := bytes.Clone(whole)
		b[page*os.Getpagesize()+30] ^= 1
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := Open(path)
		wantError(t, "open", err, archive.ErrCorrupt)
	}
}

// damage flips a byte in the middle of an entry.
func damage(t *testing.T, store *Store, sequence uint64) {
	t.Helper()
	err := store.update(func(tx *bbolt.Tx) error {
		c := tableOf(tx, bucketLog).Cursor()
		c.Seek(partKey(sequence, 0))
		part := bytes.Clone(c.row.stored)
		part[len(part)/2] ^= 1
		return c.t.rows.Put(c.row.key, part)
	})
	if err != nil {
		t.Fatal(err)
	}
}

// A damaged entry is reported after the records before it, and replaced if there is
// another copy.
func TestDamagedEntryIsRepairedOnlyFromValidCopy(t *testing.T) {
	t.Parallel()
	store := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	for n := range 10 {
		appendTo(t, store, feed, n*10+1, n*10+10)
	}
	must(t, store.Checkpoint())
	good, err := store.RawEntry(5)
	if err != nil {
		t.Fatal(err)
	}
	forged, err := block.Encode(feed, id(40), append(archivetest.Records(41, 48), archivetest.Records(50, 50)...))
	if err != nil {
		t.Fatal(err)
	}
	damage(t, store, 5)
	got, err := read(store, feed, archive.Range{})
	var corrupt *CorruptError
	if !errors.As(err, &corrupt) || corrupt.Sequence != 5 || len(got) != 40 {
		t.Fatalf("%d records and %v", len(got), err)
	}
	_, err = store.Verify(t.Context())
	wantError(t, "verify", err, archive.ErrCorrupt)

	var reply []byte
	store.RepairWith(func(uint64) ([]byte, error) { return reply, nil })
	for name, b := range map[string][]byte{"nothing": nil, "damaged bytes": good[1:], "other records": Entry{Data: forged[0].Data}.encode()} {
		reply = b
		if _, err := read(store, feed, archive.Range{}); !errors.Is(err, archive.ErrCorrupt) {
			t.Errorf("repaired with %s: %v", name, err)
		}
	}
	reply = good
	_, err = store.RawEntry(5)
	wantError(t, "an entry for another node", err, archive.ErrCorrupt)
	wantRecords(t, store, feed, 100)
	damage(t, store, 5)
	if rep := verify(t, store); rep.Repaired != 1 || rep.Records != 100 {
		t.Errorf("verified %+v", rep)
	}
	store.RepairWith(nil)
	verify(t, store)
}

// smallPage is the page size of smallFile. With it, a few rows need branch pages.
const smallPage = 1024

// With smallRuns the key index of smallFile has many rows, and runs of several sizes.
var smallRuns = runSizes{row: 1, newest: 1, levels: []int{4, 8}}

// pageCountOffset is the offset of the element count in a page header.
const pageCountOffset = 10

// smallStreams are the streams of smallFile with their newest records. The last one does not exist.
var smallStreams = []struct {
	name evtlog.StreamName
	last int
}{{"cm/a", 12}, {"cm/b", 12}, {"cm/c", 2}, {"cm/dropped", 5}, {"cm/none", 0}}

func keyed(from, to int) (records []evtlog.Record) {
	for n := from; n <= to; n++ {
		records = append(records, archivetest.Noise(fmt.Sprint("k", n%10), n, 4))
	}
	return records
}

// smallFile returns a file with streams, keys, floors, collected entries, free pages, and branch pages.
func smallFile(t *testing.T) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "archive.db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{PageSize: smallPage})
	must(t, err)
	must(t, errors.Join(db.Update(createTables), db.Close()))
	store := withoutWAL(openAt(t, path))
	store.runSizes = smallRuns
	for n := 1; n <= 12; n += 2 {
		for _, s := range smallStreams[:3] {
			if n < s.last {
				_, err := store.Append(t.Context(), s.name, id(n-1), keyed(n, n+1))
				must(t, err)
			}
		}
	}
	must(t, store.Drop(t.Context(), "cm/a", archive.Floor{Deleted: id(2)}))
	must(t, store.Drop(t.Context(), "cm/b", archive.Floor{Deleted: id(1)}))
	must(t, store.Drop(t.Context(), "cm/dropped", archive.Floor{Dropped: id(5)}))
	must(t, store.CollectGarbage(t.Context(), endOfTime))
	var size int64
	must(t, store.view(func(tx *bbolt.Tx) error {
		size = tx.Size()
		for _, name := range [][]byte{bucketLog, bucketIndex, bucketKeys} {
			if tx.Bucket(name).Stats().BranchPageN == 0 {
				t.Errorf("%s has no branch page", name)
			}
		}
		return nil
	}))
	must(t, store.Close())
	file, err := os.ReadFile(path)
	must(t, err)
	return file[:size]
}

// queryResults maps the description of a query to its result. It omits queries that failed with
// archive.ErrCorrupt.
type queryResults map[string]string

func (r queryResults) note(question string, value any, err error) {
	if !errors.Is(err, archive.ErrCorrupt) {
		r[question] = fmt.Sprint(value, err)
	}
}

// queryAll records the result of every kind of query on smallStreams.
func (r queryResults) queryAll(store *Store, when string) {
	ctx := context.Background()
	streams, err := store.Streams()
	r.note(when+"streams", streams, err)
	r.note(when+"end of the log", []any{store.Last(), store.LastCollected(), store.State()}, nil)
	for _, s := range smallStreams {
		name := when + string(s.name)
		watermark, err := store.Watermark(ctx, s.name)
		r.note(name+" watermark", watermark, err)
		floor, err := store.Floor(ctx, s.name)
		r.note(name+" floor", floor, err)
		for kind, rng := range map[string]archive.Range{
			"forward": {}, "reverse": {Reverse: true}, "window": {After: id(4), To: id(7)},
			"by key": {Key: "k1"}, "by key in reverse": {Key: "k2", Reverse: true},
		} {
			records, err := read(store, s.name, rng)
			var text []byte
			for _, rec := range records {
				text = append(text, rec.ID.String()...)
				for _, f := range rec.Fields {
					text = append(append(text, f.Name...), f.Value...)
				}
			}
			r.note(name+" read "+kind, string(text), err)
		}
		for n := range min(s.last+1, 11) { // k10 has no records
			key := fmt.Sprint("k", n)
			spans, err := store.Spans(ctx, s.name, archive.Range{Key: key}, archive.MaxSpans)
			r.note(name+" spans of "+key, spans, err)
		}
	}
}

// appendAll appends to each stream with outdated watermarks and then with the correct one. It
// reports whether no append failed with archive.ErrCorrupt.
func (r queryResults) appendAll(store *Store) (written bool) {
	ctx := context.Background()
	written = true
	for _, s := range smallStreams {
		for _, prev := range slices.Compact([]int{0, max(s.last-2, 0), s.last}) {
			watermark, err := store.Append(ctx, s.name, id(prev), keyed(21, 21))
			r.note(fmt.Sprint(s.name, " append after ", prev), watermark, err)
			if errors.Is(err, archive.ErrCorrupt) {
				written = false
			}
		}
	}
	return written
}

// examine writes file to path, opens it, and runs all queries before and after some appends. If
// later is not nil, it overwrites the open file before the queries.
func examine(t *testing.T, path string, file, later []byte) queryResults {
	t.Helper()
	must(t, os.WriteFile(path, file, 0o600))
	store, err := Open(path)
	if errors.Is(err, archive.ErrCorrupt) || errors.Is(err, ErrFormat) {
		return nil
	}
	must(t, err)
	defer store.Close()
	withoutWAL(store) // the appends must reach the damaged rows
	store.runSizes, store.db.NoSync, store.db.NoGrowSync = smallRuns, true, true
	if later != nil {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		must(t, err)
		_, err = f.Write(later)
		must(t, errors.Join(err, f.Close()))
	}
	r := queryResults{}
	r.queryAll(store, "")
	if r.appendAll(store) {
		r.queryAll(store, "after the appends: ")
	}
	return r
}

// wantSameResults fails unless every result in got matches the result from the intact file.
func wantSameResults(t *testing.T, damage string, got, want queryResults) {
	t.Helper()
	for question, reply := range got {
		if reply != want[question] {
			t.Fatalf("%s: %s: %q, want %q or ErrCorrupt", damage, question, reply, want[question])
		}
	}
}

// flipBits damages one bit at a time: those for which choose is true.
func flipBits(t *testing.T, choose func(at, bit int) bool) {
	file, path := smallFile(t), filepath.Join(t.TempDir(), "archive.db")
	want := examine(t, path, file, nil)
	flipped, noticed := 0, 0
	for at := range file {
		for bit := range 8 {
			if !choose(at, bit) {
				continue
			}
			file[at] ^= 1 << bit
			got := examine(t, path, file, nil)
			file[at] ^= 1 << bit
			wantSameResults(t, fmt.Sprintf("bit %d of byte %d of page %d", bit, at%smallPage, at/smallPage), got, want)
			flipped++
			if len(got) < len(want) {
				noticed++
			}
		}
	}
	t.Logf("%d bytes, %d questions; %d of %d flipped bits caused an error", len(file), len(want), noticed, flipped)
	if noticed == 0 || noticed == flipped {
		t.Error("some flipped bits must cause an error, and those in unused bytes must not")
	}
}

func TestFlippedBitCausesNoWrongResult(t *testing.T) {
	t.Parallel()
	flipBits(t, func(at, bit int) bool {
		return at%101 == 0 && bit == at%8 || at%smallPage == pageCountOffset && bit == 0
	})
}

// This flips a bit of each byte, and each bit of the headers and first elements of the pages.
func TestLongFlippedBitInAnyByteCausesNoWrongResult(t *testing.T) {
	long.Test(t)
	t.Parallel()
	flipBits(t, func(at, bit int) bool { return bit == at%8 || at%smallPage < pageHeader+2*elementSize })
}

// Damage that occurs after Open bypasses the check of the page structure.
func TestBitFlippedAfterOpenCausesNoWrongResult(t *testing.T) {
	t.Parallel()
	file, path := smallFile(t), filepath.Join(t.TempDir(), "archive.db")
	want := examine(t, path, file, nil)
	for at := range file {
		inMeta := at < 2*smallPage && at%smallPage == 40
		inCount := at%smallPage == pageCountOffset && file[at]%2 == 1 // the last row vanishes
		inName := bytes.HasSuffix(file[:at], []byte("cm/"))
		if inMeta || inCount || inName {
			damaged := bytes.Clone(file)
			damaged[at] ^= 1
			wantSameResults(t, fmt.Sprintf("byte %d of page %d", at%smallPage, at/smallPage), examine(t, path, file, damaged), want)
		}
	}
}
