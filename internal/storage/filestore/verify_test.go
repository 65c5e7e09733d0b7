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

// sound makes a file with many entries and returns its bytes.
func sound(t *testing.T) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "archive.db")
	v, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	for n := 0; n < 3000; n += 30 {
		appendTo(t, v, feed, n+1, n+30)
	}
	appendTo(t, v, other, 1, 1000)
	if err := v.Close(); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// Wherever bytes are damaged: records that are wrong never come out, and the
// process lives.
func TestDamagedBytes(t *testing.T) {
	t.Parallel()
	whole := sound(t)
	const page = 4096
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
			v, err := Open(path)
			if err != nil {
				found++
				continue
			}
			for stream, last := range map[evtlog.StreamName]int{feed: 3000, other: 1000} {
				got, err := read(v, stream, archive.Range{})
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
			_ = v.Close()
		}
	}
	if found < 25 {
		t.Errorf("only %d of 100 damages were noticed", found)
	}
}

// One of bbolt's meta pages is the newest commit: without it bbolt would continue with
// the one before.
func TestDamagedMetaPage(t *testing.T) {
	t.Parallel()
	whole := sound(t)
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
func damage(t *testing.T, v *Store, sequence uint64) {
	t.Helper()
	err := v.update(func(tx *bbolt.Tx) error {
		log := tx.Bucket(bucketLog)
		part := bytes.Clone(log.Get(partKey(sequence, 0)))
		part[len(part)/2] ^= 1
		return log.Put(partKey(sequence, 0), part)
	})
	if err != nil {
		t.Fatal(err)
	}
}

// A damaged entry is reported after the records before it, and replaced if there is
// another copy.
func TestRepair(t *testing.T) {
	t.Parallel()
	v := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	for n := range 10 {
		appendTo(t, v, feed, n*10+1, n*10+10)
	}
	good, err := v.RawEntry(5)
	if err != nil {
		t.Fatal(err)
	}
	forged, err := block.Encode(feed, id(40), append(archivetest.Records(41, 48), archivetest.Records(50, 50)...))
	if err != nil {
		t.Fatal(err)
	}
	damage(t, v, 5)
	got, err := read(v, feed, archive.Range{})
	var corrupt *CorruptError
	if !errors.As(err, &corrupt) || corrupt.Sequence != 5 || len(got) != 40 {
		t.Fatalf("%d records and %v", len(got), err)
	}
	_, err = v.Verify(t.Context())
	wantError(t, "verify", err, archive.ErrCorrupt)

	var reply []byte
	v.RepairWith(func(uint64) ([]byte, error) { return reply, nil })
	for name, b := range map[string][]byte{"nothing": nil, "damaged bytes": good[1:], "other records": Entry{Data: forged[0].Data}.encode()} {
		reply = b
		if _, err := read(v, feed, archive.Range{}); !errors.Is(err, archive.ErrCorrupt) {
			t.Errorf("repaired with %s: %v", name, err)
		}
	}
	reply = good
	_, err = v.RawEntry(5)
	wantError(t, "an entry for another node", err, archive.ErrCorrupt)
	wantHolds(t, v, feed, 100)
	damage(t, v, 5)
	if rep := verify(t, v); rep.Repaired != 1 || rep.Records != 100 {
		t.Errorf("verified %+v", rep)
	}
	v.RepairWith(nil)
	verify(t, v)
}

// smallPage is the page size of smallFile. With it, a few rows need branch pages.
const smallPage = 1024

// With smallRuns the index of keys of smallFile has many rows, and runs of several sizes.
var smallRuns = runSizes{row: 1, small: 4, large: 8}

// countOfPage is where a page has the number of its elements.
const countOfPage = 10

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

// smallFile returns a file with streams, keys, floors, swept entries, free pages, and branch pages.
func smallFile(t *testing.T) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "archive.db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{PageSize: smallPage})
	must(t, err)
	must(t, errors.Join(db.Update(createTables), db.Close()))
	v := openAt(t, path)
	v.runSizes = smallRuns
	for n := 1; n <= 12; n += 2 {
		for _, s := range smallStreams[:3] {
			if n < s.last {
				_, err := v.Append(t.Context(), s.name, id(n-1), keyed(n, n+1))
				must(t, err)
			}
		}
	}
	must(t, v.Drop(t.Context(), "cm/a", archive.Floor{Deleted: id(2)}))
	must(t, v.Drop(t.Context(), "cm/b", archive.Floor{Deleted: id(1)}))
	must(t, v.Drop(t.Context(), "cm/dropped", archive.Floor{Dropped: id(5)}))
	must(t, v.CollectGarbage(t.Context(), endOfTime))
	var size int64
	must(t, v.view(func(tx *bbolt.Tx) error {
		size = tx.Size()
		for _, name := range [][]byte{bucketLog, bucketIndex, bucketKeys} {
			if tx.Bucket(name).Stats().BranchPageN == 0 {
				t.Errorf("%s has no branch page", name)
			}
		}
		return nil
	}))
	must(t, v.Close())
	file, err := os.ReadFile(path)
	must(t, err)
	return file[:size]
}

// replies has the reply to each question, except those that have failed with archive.ErrCorrupt.
type replies map[string]string

func (r replies) note(question string, value any, err error) {
	if !errors.Is(err, archive.ErrCorrupt) {
		r[question] = fmt.Sprint(value, err)
	}
}

// askAll asks a volume everything about smallStreams.
func (r replies) askAll(v *Store, when string) {
	ctx := context.Background()
	streams, err := v.Streams()
	r.note(when+"streams", streams, err)
	r.note(when+"end of the log", []any{v.Last(), v.LastCollected(), v.State()}, nil)
	for _, s := range smallStreams {
		name := when + string(s.name)
		watermark, err := v.Watermark(ctx, s.name)
		r.note(name+" watermark", watermark, err)
		floor, err := v.Floor(ctx, s.name)
		r.note(name+" floor", floor, err)
		for kind, rng := range map[string]archive.Range{
			"forward": {}, "reverse": {Reverse: true}, "window": {After: id(4), To: id(7)},
			"by key": {Key: "k1"}, "by key in reverse": {Key: "k2", Reverse: true},
		} {
			records, err := read(v, s.name, rng)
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
			spans, err := v.Spans(ctx, s.name, archive.Range{Key: key}, archive.MaxSpans)
			r.note(name+" spans of "+key, spans, err)
		}
	}
}

// appendAll appends to each stream after wrong records, and then after the right one. It reports
// whether the latter has worked for all.
func (r replies) appendAll(v *Store) (written bool) {
	ctx := context.Background()
	written = true
	for _, s := range smallStreams {
		for _, prev := range slices.Compact([]int{0, max(s.last-2, 0), s.last}) {
			watermark, err := v.Append(ctx, s.name, id(prev), keyed(21, 21))
			r.note(fmt.Sprint(s.name, " append after ", prev), watermark, err)
			if errors.Is(err, archive.ErrCorrupt) {
				written = false
			}
		}
	}
	return written
}

// examine opens a file and returns its replies, before and after appends. Once it is open, its
// content becomes later, unless that is nil.
func examine(t *testing.T, path string, file, later []byte) replies {
	t.Helper()
	must(t, os.WriteFile(path, file, 0o600))
	v, err := Open(path)
	if errors.Is(err, archive.ErrCorrupt) || errors.Is(err, ErrFormat) {
		return nil
	}
	must(t, err)
	defer v.Close()
	v.runSizes, v.db.NoSync, v.db.NoGrowSync = smallRuns, true, true
	if later != nil {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		must(t, err)
		_, err = f.Write(later)
		must(t, errors.Join(err, f.Close()))
	}
	r := replies{}
	r.askAll(v, "")
	if r.appendAll(v) {
		r.askAll(v, "after the appends: ")
	}
	return r
}

// wantRight fails unless each reply is that of the sound file.
func wantRight(t *testing.T, damage string, got, want replies) {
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
			wantRight(t, fmt.Sprintf("bit %d of byte %d of page %d", bit, at%smallPage, at/smallPage), got, want)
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

// After one flipped bit, each read, watermark, floor, listing and append is right, or an error.
func TestFlippedBits(t *testing.T) {
	t.Parallel()
	flipBits(t, func(at, bit int) bool { return at%101 == 0 && bit == at%8 || at%smallPage == countOfPage && bit == 0 })
}

// This flips a bit of each byte, and each bit of the headers and first elements of the pages.
func TestLongEveryFlippedByte(t *testing.T) {
	long.Test(t)
	t.Parallel()
	flipBits(t, func(at, bit int) bool { return bit == at%8 || at%smallPage < pageHeader+2*elementSize })
}

// Open cannot see the damage that a file gets later.
func TestFlippedBitsInAnOpenFile(t *testing.T) {
	t.Parallel()
	file, path := smallFile(t), filepath.Join(t.TempDir(), "archive.db")
	want := examine(t, path, file, nil)
	for at := range file {
		inMeta := at < 2*smallPage && at%smallPage == 40
		inCount := at%smallPage == countOfPage && file[at]%2 == 1 // the last row vanishes
		inName := bytes.HasSuffix(file[:at], []byte("cm/"))
		if inMeta || inCount || inName {
			damaged := bytes.Clone(file)
			damaged[at] ^= 1
			wantRight(t, fmt.Sprintf("byte %d of page %d", at%smallPage, at/smallPage), examine(t, path, file, damaged), want)
		}
	}
}
