package logfile

import (
	"bytes"
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/commit"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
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
func damage(t *testing.T, v *Volume, sequence uint64) {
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
	good, err := v.Raw(5)
	if err != nil {
		t.Fatal(err)
	}
	forged, err := commit.Cut(feed, id(40), append(archivetest.Records(41, 48), archivetest.Records(50, 50)...))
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
	_, err = v.Raw(5)
	wantError(t, "an entry for another node", err, archive.ErrCorrupt)
	wantHolds(t, v, feed, 100)
	damage(t, v, 5)
	if rep := verify(t, v); rep.Repaired != 1 || rep.Records != 100 {
		t.Errorf("verified %+v", rep)
	}
	v.RepairWith(nil)
	verify(t, v)
}
