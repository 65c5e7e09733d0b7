package backup_test

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

const orders evtlog.StreamName = "shop/orders"

// block is the size of a header in a tar stream, which ends with two empty blocks.
const block = 512

var id = archivetest.ID

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// testDir is an open data directory.
type testDir struct {
	*history.Archive
	t    *testing.T
	dir  datadir.Dir
	file *filestore.Store
}

func open(t *testing.T, dir string) testDir {
	t.Helper()
	d := testDir{t: t, dir: datadir.Dir(dir)}
	check(t, os.MkdirAll(d.dir.History(), 0o700))
	var err error
	d.file, err = filestore.Open(d.dir.Archive())
	check(t, err)
	t.Cleanup(func() { _ = d.file.Close() })
	d.Archive, err = history.New(d.file, history.Config{Bucket: d.dir.History()})
	check(t, err)
	return d
}

// record returns a record that no compression changes, so that a search finds its body.
func record(key string, n int) evtlog.Record { return archivetest.Noise(key, n, 100) }

func containsRecord(b []byte, n int) bool {
	return bytes.Contains(b, []byte(record("", n).Fields[1].Value))
}

// add appends one block with a record for each key, numbered from first.
func (d testDir) add(first int, keys ...string) {
	d.t.Helper()
	var records []evtlog.Record
	for i, key := range keys {
		records = append(records, record(key, first+i))
	}
	w, err := d.Watermark(d.t.Context(), orders)
	check(d.t, err)
	_, err = d.Append(d.t.Context(), orders, w, records)
	check(d.t, err)
}

func (d testDir) erase(key string) {
	d.t.Helper()
	_, err := d.Erase(d.t.Context(), orders, evtid.Max, key)
	check(d.t, err)
}

func (d testDir) backUp() []byte {
	d.t.Helper()
	var b bytes.Buffer
	check(d.t, backup.Write(d.t.Context(), &b, d.file, backup.Contents{Bucket: d.dir.History()}))
	return b.Bytes()
}

func (d testDir) read(key string) (ids []evtlog.ID) {
	d.t.Helper()
	w, err := d.Watermark(d.t.Context(), orders)
	check(d.t, err)
	for r, err := range tier.SkipGaps(d.t.Context(), d, orders, archive.Range{To: w, Key: key}) {
		check(d.t, err)
		ids = append(ids, r.ID)
	}
	return ids
}

// files returns the bytes of all files in the directory.
func (d testDir) files() (all []byte) {
	d.t.Helper()
	check(d.t, filepath.WalkDir(string(d.dir), func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		all = append(all, b...)
		return err
	}))
	return all
}

func restore(t *testing.T, b []byte) testDir {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "restored")
	_, err := backup.Unpack(t.Context(), bytes.NewReader(b), dir)
	check(t, err)
	return open(t, dir)
}

// wantSame checks that two directories have the same floor and the same records, also by key.
func wantSame(t *testing.T, got, want testDir, keys ...string) {
	t.Helper()
	for _, key := range append(keys, "") {
		if g, w := got.read(key), want.read(key); !slices.Equal(g, w) {
			t.Errorf("the key %q has %v, want %v", key, g, w)
		}
	}
	g, gotErr := got.Floor(t.Context(), orders)
	w, wantErr := want.Floor(t.Context(), orders)
	check(t, errors.Join(gotErr, wantErr))
	if !reflect.DeepEqual(g, w) {
		t.Errorf("the floor is %+v, want %+v", g, w)
	}
}

func TestABackupHasNoBytesOfRemovedRecords(t *testing.T) {
	t.Parallel()
	expire := func(through int) func(testDir) {
		return func(d testDir) { // the bucket still has them until its next upload
			check(d.t, d.Drop(d.t.Context(), orders, archive.Floor{Deleted: id(through)}))
		}
	}
	for name, c := range map[string]struct {
		remove func(testDir)
		gone   []int
	}{
		"erased":                  {func(d testDir) { d.erase("ada@example.com") }, []int{1, 4}},
		"expired within a commit": {expire(3), []int{1, 2, 3}},
		"deleted":                 {expire(5), []int{1, 2, 3, 4, 5}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := open(t, t.TempDir())
			d.add(1, "ada@example.com", "bob")
			d.add(3, "bob", "ada@example.com", "")
			_, err := d.Erase(t.Context(), orders, evtid.Max) // only uploads
			check(t, err)
			c.remove(d)
			d.add(6, "bob")

			b := d.backUp()
			restored := restore(t, b)
			wantSame(t, restored, d, "ada@example.com", "bob")
			for where, content := range map[string][]byte{"the download": b, "the directory": restored.files()} {
				for n := 1; n <= 6; n++ { // the records that stay prove that the search works
					if want := !slices.Contains(c.gone, n); containsRecord(content, n) != want {
						t.Errorf("%s has record %d: %t, want %t", where, n, !want, want)
					}
				}
				if slices.Contains(c.gone, 4) && bytes.Contains(content, []byte("ada@example.com")) {
					t.Errorf("%s has the name of the removed key", where)
				}
			}
			restored.erase("bob") // it uploads to the restored bucket, and then reads from that
			d.erase("bob")
			wantSame(t, restored, d)
		})
	}
}

func TestABackupKeepsStoredGaps(t *testing.T) {
	t.Parallel()
	d := open(t, t.TempDir())
	lose := func(after, to int) {
		check(t, d.Drop(t.Context(), orders, archive.Floor{Lost: []archive.Span{{First: id(after).Next(), Last: id(to)}}}))
	}
	d.add(1, "ada", "bob")
	lose(2, 4)
	d.add(5, "bob")
	d.erase("ada")
	lose(5, 7)
	d.add(8, "bob")
	lose(8, 9)
	restored := restore(t, d.backUp())
	wantSame(t, restored, d, "bob")
	restored.add(10, "bob")
	check(t, restored.Upload(t.Context(), orders))
}

func TestABackupHasOnlyTheSegmentsOfTheBucket(t *testing.T) {
	t.Parallel()
	d := open(t, t.TempDir())
	d.add(1, "bob")
	check(t, d.Upload(t.Context(), orders))
	for _, name := range []string{"tokens.txt", "private/key.pem", "shop/orders/private.parquet"} {
		path := filepath.Join(d.dir.History(), name)
		check(t, os.MkdirAll(filepath.Dir(path), 0o700))
		check(t, os.WriteFile(path, []byte("private"), 0o600))
	}
	b := d.backUp()
	if bytes.Contains(b, []byte("private")) {
		t.Error("the backup has other files of the directory, or their names")
	}
	wantSame(t, restore(t, b), d)
}

func TestBackupDoesNotDelayGarbageCollection(t *testing.T) {
	t.Parallel()
	d := open(t, t.TempDir())
	d.add(1, "ada")
	d.erase("ada")
	d.add(2, "bob")
	due := time.Now()
	d.backUp()
	check(t, d.file.CollectGarbage(t.Context(), due))
	report, err := d.file.Verify(t.Context())
	check(t, err)
	if report.Blocks != 1 {
		t.Errorf("%d blocks are left, want 1", report.Blocks)
	}
}

// interruptingWriter is a download that calls do before the header of the entry with the number at.
type interruptingWriter struct {
	to          io.Writer
	do          func()
	at, entries int
}

func (w *interruptingWriter) Write(p []byte) (int, error) {
	if len(p) == block {
		if w.entries == w.at {
			w.do()
		}
		w.entries++
	}
	return w.to.Write(p)
}

// The erasure moves records to the bucket after the bucket was copied. Garbage collection must not
// remove them from the archive file before the backup has read them.
func TestErasureDuringBackupLosesNoOtherRecord(t *testing.T) {
	t.Parallel()
	for at, reached := 0, true; reached; at++ {
		d := open(t, t.TempDir())
		d.add(1, "ada", "bob")
		check(t, d.Upload(t.Context(), orders))
		d.add(3, "bob", "ada")
		var b bytes.Buffer
		download := &interruptingWriter{to: &b, at: at, do: func() {
			d.erase("ada")
			d.add(5, "eve")
			check(t, d.file.CollectGarbage(t.Context(), time.Now().Add(time.Hour)))
		}}
		check(t, backup.Write(t.Context(), download, d.file, backup.Contents{Bucket: d.dir.History()}))
		reached = at < download.entries

		restored := restore(t, b.Bytes())
		restored.erase("ada")
		if bob, ada := restored.read("bob"), restored.read("ada"); !slices.Equal(bob, []evtlog.ID{id(2), id(3)}) || len(ada) > 0 {
			t.Errorf("erased before entry %d: bob has %v, and ada has %v after another erasure", at, bob, ada)
		}
	}
}

func TestADamagedDownloadIsRejected(t *testing.T) {
	t.Parallel()
	d := open(t, t.TempDir())
	d.add(1, "bob")
	b := d.backUp()
	flipped := slices.Clone(b)
	flipped[bytes.Index(b, []byte("bob"))] ^= 1
	damaged := [][]byte{flipped}
	for size := 0; size < len(b)-2*block; size += block {
		damaged = append(damaged, b[:size])
	}
	for _, b := range damaged {
		parent := t.TempDir()
		_, err := backup.Unpack(t.Context(), bytes.NewReader(b), filepath.Join(parent, "restored"))
		if left, _ := os.ReadDir(parent); err == nil || len(left) > 0 {
			t.Errorf("%d bytes: %v, and %v is left", len(b), err, left)
		}
	}
}
