package wal

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The power cuts, failed syncs and full disks of package filestore also test this package.

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func entries(texts ...string) (list [][]byte) {
	for _, text := range texts {
		list = append(list, []byte(text))
	}
	return list
}

func equal(a, b [][]byte) bool { return slices.EqualFunc(a, b, bytes.Equal) }

// The format's page describes the test vector.
var (
	vectorCheckpoint = Checkpoint{Salt: 0x0102030405060708, Position: 2, Sequence: 7}
	vectorEntries    = entries("ab", "c", strings.Repeat("w", 5000))
)

func vector(t testing.TB) []byte {
	file, err := os.ReadFile("testdata/wrapped.wal")
	must(t, err)
	return file
}

func TestLogWritesTheVector(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "wal")
	l, err := Create(path, 4)
	must(t, err)
	defer l.Close()
	l.salt = vectorCheckpoint.Salt
	for _, frame := range [][][]byte{entries("overwritten"), entries("old"), vectorEntries[:2]} {
		_, err := l.Append(frame)
		must(t, err)
	}
	if _, err := l.Append(vectorEntries[2:]); !errors.Is(err, ErrRingFull) {
		t.Fatalf("an append to a full ring returned %v", err)
	}
	l.Release(vectorCheckpoint)
	_, err = l.Append(vectorEntries[2:])
	must(t, err)
	if got, _ := os.ReadFile(path); !bytes.Equal(got, vector(t)) {
		t.Error("the log differs from the vector")
	}
}

func TestResumedLogKeepsItsEntriesAndWipesReleasedOnes(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "wal")
	must(t, os.WriteFile(path, vector(t), 0o600))
	c, err := Read(path, vectorCheckpoint)
	must(t, err)
	l, err := Resume(path, c)
	must(t, err)
	defer l.Close()
	must(t, l.Wipe())
	end, err := l.Append(entries("new"))
	must(t, err)
	c, err = Read(path, vectorCheckpoint)
	must(t, err)
	if c.End != end || !equal(c.Entries, slices.Concat(vectorEntries, entries("new"))) {
		t.Errorf("read %.10q up to position %d", c.Entries, c.End)
	}
	if got, err := Salvage(path, vectorCheckpoint); !equal(got, c.Entries) {
		t.Errorf("salvaged %.10q, %v", got, err)
	}
	l.Release(Checkpoint{Salt: l.Salt(), Position: end})
	must(t, l.Wipe())
	if file, _ := os.ReadFile(path); bytes.Contains(file, []byte("www")) {
		t.Error("a released entry remains")
	}
}

func TestDamageIsAnErrorExceptInTheEndMarker(t *testing.T) {
	t.Parallel()
	for page, want := range []struct {
		entries int
		err     error
	}{{0, errHeader}, {0, errFrame}, {3, nil}, {0, errFrame}, {0, errFrame}} {
		for at := range headerSize {
			file := vector(t)
			file[page*PageSize+at] ^= 1
			c, err := decode(file, vectorCheckpoint)
			if !errors.Is(err, want.err) || !equal(c.Entries, vectorEntries[:want.entries]) {
				t.Errorf("byte %d of page %d: read %.10q, %v", at, page, c.Entries, err)
			}
		}
	}
}

func TestTornLastFrameIsIgnored(t *testing.T) {
	t.Parallel()
	file := vector(t)
	clear(file[PageSize : 3*PageSize]) // the second page of the last frame, and the end marker
	c, err := decode(file, vectorCheckpoint)
	must(t, err)
	if !equal(c.Entries, vectorEntries[:2]) {
		t.Errorf("read %.10q, want the entries of the first frame", c.Entries)
	}
}

// FuzzDecode overwrites a part of the vector, which must never produce other entries. It then corrects the
// checksums, so that the decoder also receives arbitrary sizes and positions.
func FuzzDecode(f *testing.F) {
	for _, at := range []uint16{16, 32, PageSize, 3*PageSize + 8, 3*PageSize + 16, 3*PageSize + 20} {
		f.Add(at, []byte{0xff, 0xff, 0xff, 0xff})
	}
	intact := vector(f)
	f.Fuzz(func(t *testing.T, at uint16, patch []byte) {
		file := bytes.Clone(intact)
		copy(file[int(at)%len(file):], patch)
		c, _ := decode(file, vectorCheckpoint)
		if !equal(c.Entries, vectorEntries[:len(c.Entries)]) {
			t.Errorf("read %.10q", c.Entries)
		}
		appendChecksum(file[:headerSize-crcSize])
		for page := range slices.Chunk(file[PageSize:], PageSize) {
			appendChecksum(page[:PageSize-crcSize])
		}
		_ = checkDiscardable(file, Checkpoint{Sequence: vectorCheckpoint.Sequence})
		if c, _ := decode(file, vectorCheckpoint); c.End > c.header.Position+c.header.pages {
			t.Errorf("the frames end at %d, outside the ring", c.End)
		}
	})
}
