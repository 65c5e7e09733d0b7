package snapshotstore

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
)

const (
	orders, refunds = "shop/orders", "shop/refunds"
	label           = "LABEL"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func storeWith(t *testing.T, keys ...string) *Store {
	t.Helper()
	s := New(filepath.Join(t.TempDir(), "snapshots"), label)
	for _, key := range keys {
		put(t, s, orders, key)
	}
	return s
}

func put(t *testing.T, s *Store, stream evtlog.StreamName, key string) {
	t.Helper()
	check(t, s.Put(stream, key, s.Generation(stream), "state of "+key))
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	content, err := os.ReadFile(path)
	check(t, err)
	return content
}

// wantOnDisk compares the keys whose state is in any file, valid or not. All keys have three letters.
func wantOnDisk(t *testing.T, s *Store, want ...string) {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(s.root, "*", "*"))
	check(t, err)
	var found []string
	for _, path := range paths {
		_, rest, _ := strings.Cut(string(read(t, path)), "state of ")
		found = append(found, rest[:3])
	}
	slices.Sort(found)
	if !slices.Equal(found, want) {
		t.Fatalf("the files contain the states of %v, want %v", found, want)
	}
}

func TestFileMatchesTheTestVector(t *testing.T) {
	t.Parallel()
	written, vector := storeWith(t, "ada"), New("testdata", label)
	if got, want := read(t, written.path(orders, "ada")), read(t, vector.path(orders, "ada")); !slices.Equal(got, want) {
		t.Errorf("the file is %q, want %q", got, want)
	}
}

func TestLargestSnapshotIsReadBack(t *testing.T) {
	t.Parallel()
	s, want := storeWith(t, "ada"), strings.Repeat("x", MaxBytes)
	check(t, s.Put(orders, "ada", s.Generation(orders), want))
	got, err := New(s.root, label).Get(orders, "ada")
	check(t, err)
	if string(got) != want {
		t.Errorf("got %d bytes, want the %d that were written", len(got), len(want))
	}
}

func TestDamagedOrMisplacedFileIsRejected(t *testing.T) {
	t.Parallel()
	s := storeWith(t, "ada", "bob")
	otherArchive := New(s.root, "OTHER")
	put(t, s, refunds, "ada")
	put(t, otherArchive, orders, "ada")
	path := s.path(orders, "ada")
	intact := read(t, path)
	cases := [][]byte{
		read(t, s.path(orders, "bob")), read(t, s.path(refunds, "ada")), read(t, otherArchive.path(orders, "ada")),
		append(slices.Clone(intact), 0),
	}
	for i := range intact {
		flipped := slices.Clone(intact)
		flipped[i] ^= 1
		cases = append(cases, flipped, intact[:i])
	}
	for _, content := range cases {
		check(t, os.Remove(path))
		check(t, os.WriteFile(path, content, 0o600))
		if data, err := s.Get(orders, "ada"); data != nil || err == nil {
			t.Fatalf("the file %q was read as %q, with the error %v", content, data, err)
		}
	}
}

func TestErasureAlsoRemovesPartialAndMisplacedFiles(t *testing.T) {
	t.Parallel()
	s := storeWith(t, "ada", "bob", "eve")
	content := read(t, s.path(orders, "ada"))
	check(t, os.WriteFile(filepath.Join(s.folder(orders), "part"), content[:len(content)-1], 0o600))
	check(t, os.WriteFile(s.path(orders, "eve"), content, 0o600))
	_, err := s.BeginErase(t.Context(), orders, []string{"ada"})
	check(t, err)
	wantOnDisk(t, s, "bob")
}

func TestWriteThatOverlapsARemovalIsDiscarded(t *testing.T) {
	t.Parallel()
	s := storeWith(t, "ada")
	endErase, err := s.BeginErase(t.Context(), orders, []string{"ada"})
	check(t, err)
	put(t, s, orders, "ada")
	put(t, s, refunds, "bob")
	wantOnDisk(t, s, "bob")

	endDelete, err := s.BeginDelete(orders)
	check(t, err)
	endErase()
	put(t, s, orders, "ada")
	during := s.Generation(orders)
	endDelete()
	check(t, s.Put(orders, "ada", during, "state of ada"))
	wantOnDisk(t, s, "bob")

	put(t, s, orders, "ada")
	wantOnDisk(t, s, "ada", "bob")
}

func TestPruneRemovesOtherStreamsAndArchives(t *testing.T) {
	t.Parallel()
	s := storeWith(t, "ada")
	put(t, s, refunds, "bob")
	put(t, New(s.root, "OTHER"), orders, "eve")
	check(t, s.Prune([]evtlog.StreamName{orders}))
	wantOnDisk(t, s, "ada")
}

func TestUnrelatedFilesAreLeftAlone(t *testing.T) {
	t.Parallel()
	s := storeWith(t, "ada")
	unrelated := filepath.Join(s.root, "stream-notes", "file")
	check(t, os.Mkdir(filepath.Dir(unrelated), 0o700))
	check(t, os.WriteFile(unrelated, []byte("state of art"), 0o600))
	check(t, os.Symlink(unrelated, filepath.Join(s.folder(orders), "part")))
	check(t, os.Symlink(filepath.Dir(unrelated), s.folder(refunds)))
	put(t, s, orders, "ada")
	if _, err := s.BeginErase(t.Context(), refunds, nil); err == nil {
		t.Error("an erasure followed a symbolic link")
	}
	check(t, s.Prune([]evtlog.StreamName{refunds}))
	wantOnDisk(t, s, "art")
}

func TestFilesArePrivate(t *testing.T) {
	t.Parallel()
	s := storeWith(t, "ada")
	for path, want := range map[string]fs.FileMode{s.root: 0o700, s.folder(orders): 0o700, s.path(orders, "ada"): 0o600} {
		info, err := os.Stat(path)
		check(t, err)
		if info.Mode().Perm() != want {
			t.Errorf("%s has the mode %v, want %v", path, info.Mode().Perm(), want)
		}
	}
}
