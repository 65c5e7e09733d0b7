package filestore

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/wal"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

// openWithTail returns a Store with the records 1 to 10 of feed in bbolt, and 11 to 20 in the tail.
func openWithTail(t *testing.T) *Store {
	t.Helper()
	store := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	store.wal.pages = minRingPages
	appendTo(t, store, feed, 1, 10)
	must(t, store.Checkpoint())
	appendTo(t, store, feed, 11, 20)
	return store
}

// files holds the content of an archive file and its log. A missing file is nil.
type files struct{ archive, log []byte }

// filesOf returns the files that a crash would leave.
func filesOf(t *testing.T, path string) files {
	t.Helper()
	content := func(path string) []byte {
		b, err := os.ReadFile(path)
		if !errors.Is(err, fs.ErrNotExist) {
			must(t, err)
		}
		return b
	}
	return files{content(path), content(WALPath(path))}
}

func (f files) save(t *testing.T) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "archive.db")
	for name, content := range map[string][]byte{path: f.archive, WALPath(path): f.log} {
		if content != nil {
			must(t, os.WriteFile(name, content, 0o600))
		}
	}
	return path
}

func (f files) wantUnchanged(t *testing.T, path string) {
	t.Helper()
	if !reflect.DeepEqual(f, filesOf(t, path)) {
		t.Error("the files were changed")
	}
}

func sameRecords(a, b []evtlog.Record) bool {
	return slices.EqualFunc(a, b, func(a, b evtlog.Record) bool { return a.ID == b.ID && slices.Equal(a.Fields, b.Fields) })
}

func salvage(t *testing.T, path string) (*Store, *Salvage) {
	t.Helper()
	rebuilt := open(t)
	s, err := OpenSalvage(path)
	must(t, err)
	must(t, errors.Join(s.CopyTo(t.Context(), rebuilt, noCopy), s.Close()))
	return rebuilt, s
}

func TestOpenRejectsALogThatDoesNotMatchAndSalvageReportsIt(t *testing.T) {
	t.Parallel()
	store, stranger := openWithTail(t), openWithTail(t)
	older, foreign := filesOf(t, store.path), filesOf(t, stranger.path)
	must(t, stranger.Close())
	appendTo(t, store, feed, 21, 30)
	must(t, store.Checkpoint())
	beforeDrop := filesOf(t, store.path)
	must(t, store.Drop(t.Context(), other.Positions(), archive.Floor{Deleted: id(1)}))
	for n := 31; n <= 33; n++ {
		appendTo(t, store, feed, n, n)
	}
	newer := filesOf(t, store.path)
	damaged := bytes.Clone(newer.log)
	damaged[5*wal.PageSize+50] ^= 1 // record 32

	for _, c := range []struct {
		files
		reason   string
		salvaged int
		holes    []Hole
	}{
		{files{newer.archive, nil}, "is missing", 30, nil},
		{files{newer.archive, foreign.log}, "belongs to another", 30, nil},
		{files{newer.archive, older.log}, "is older", 30, nil},
		{files{newer.archive, newer.log[:wal.PageSize]}, "is truncated", 30, nil},
		{files{newer.archive, newer.log[:len(newer.log)-100]}, "is truncated", 33, nil},
		{files{newer.archive, slices.Concat([]byte("X"), newer.log[1:])}, "is truncated or has a damaged header", 33, nil},
		{files{newer.archive, damaged}, "has a damaged frame", 33, []Hole{{Stream: feed, After: id(31), To: id(32)}}},
		{files{older.archive, newer.log}, "is newer", 33, nil},
		{files{beforeDrop.archive, newer.log}, "is newer", 33, nil},
		{files{filesOf(t, stranger.path).archive, newer.log}, "belongs to another", 20, nil},
	} {
		path := c.save(t)
		for _, open := range []func(string) (*Store, error){Open, OpenReadOnly} {
			_, err := open(path)
			if !errors.Is(err, archive.ErrCorrupt) || !strings.Contains(err.Error(), `-wal" `+c.reason) {
				t.Fatalf("a log that %s: %v", c.reason, err)
			}
		}
		rebuilt, s := salvage(t, path)
		if !slices.Equal(s.Holes, c.holes) {
			t.Errorf("a log that %s leaves the holes %v", c.reason, s.Holes)
		}
		if c.holes == nil {
			wantRecords(t, rebuilt, feed, c.salvaged)
		} else if got, err := read(rebuilt, feed, archive.Range{Reverse: true}); !errors.Is(err, evtlog.ErrGap) || !sameRecords(got, archivetest.Records(c.salvaged, c.salvaged)) {
			t.Errorf("after the hole, read %v, %v", got, err)
		}
		if !s.LostWAL {
			t.Errorf("the salvage does not report a log that %s", c.reason)
		}
		c.wantUnchanged(t, path)
	}
}

func TestSalvageOfADamagedBlockKeepsTheTail(t *testing.T) {
	t.Parallel()
	store := openWithTail(t)
	appendTo(t, store, other, 1, 5)
	damage(t, store, 1)
	rebuilt, s := salvage(t, filesOf(t, store.path).save(t))
	got, err := read(rebuilt, feed, archive.Range{After: id(10)})
	must(t, err)
	if !sameRecords(got, archivetest.Records(11, 20)) || s.LostWAL || !slices.Equal(s.Holes, []Hole{{Stream: feed, To: id(10)}}) {
		t.Errorf("%d records follow the holes %v, and LostWAL is %t", len(got), s.Holes, s.LostWAL)
	}
	wantRecords(t, rebuilt, other, 5)
}

func TestNoFileIsCreatedBesideTheLogOfALostFile(t *testing.T) {
	t.Parallel()
	orphan := files{log: filesOf(t, openWithTail(t).path).log}
	path := orphan.save(t)
	if _, err := Open(path); !strings.Contains(fmt.Sprint(err), "move the log aside") {
		t.Errorf("error %v", err)
	}
	orphan.wantUnchanged(t, path)
}

func TestReadOnlyStoreExportsAndVerifiesTheTailWithoutWriting(t *testing.T) {
	t.Parallel()
	crashed := filesOf(t, openWithTail(t).path)
	path := crashed.save(t)
	store, err := OpenReadOnly(path)
	must(t, err)
	if rep := verify(t, store); rep.Records != 20 {
		t.Errorf("verified %+v", rep)
	}
	if _, err := store.Append(t.Context(), feed, id(20), archivetest.Records(21, 21)); err == nil {
		t.Error("the append succeeded")
	}
	backup := open(t)
	e, err := store.Export()
	must(t, err)
	must(t, e.Send(func(command []byte) error { return backup.Import(t.Context(), [][]byte{command}) }))
	e.Close()
	must(t, store.Close())
	wantRecords(t, backup, feed, 20)
	crashed.wantUnchanged(t, path)
}

func TestFileIsCompleteWithoutItsLog(t *testing.T) {
	t.Parallel()
	for name, finish := range map[string]func(*Store) error{
		"Close":       (*Store).Close,
		"Compact":     func(store *Store) error { return store.Compact(t.Context(), io.Discard) },
		"SetIdentity": func(store *Store) error { return store.SetIdentity("cluster", "member") },
	} {
		store := openWithTail(t)
		must(t, finish(store))
		left := filesOf(t, store.path)
		if left.log != nil {
			t.Errorf("%s has left the log", name)
		}
		wantRecords(t, openAt(t, left.save(t)), feed, 20)
	}
}

func TestDropWipesTheLog(t *testing.T) {
	t.Parallel()
	store := openWithTail(t)
	_, err := store.Append(t.Context(), feed, id(20), []evtlog.Record{archivetest.Noise("secret", 21, 1)})
	must(t, err)
	before := filesOf(t, store.path)
	must(t, store.Drop(t.Context(), feed, archive.Floor{Dropped: id(21)}))
	after := filesOf(t, store.path)
	interrupted := openAt(t, files{after.archive, before.log}.save(t))
	hasSecret := func(f files) bool { return bytes.Contains(f.log, []byte("secret")) }
	if got := [3]bool{hasSecret(before), hasSecret(after), hasSecret(filesOf(t, interrupted.path))}; got != [3]bool{true} {
		t.Errorf("the log contains the key before the drop, after it, and after a crash during it: %v", got)
	}
}

func TestSlowDropDoesNotDelayOtherStreams(t *testing.T) {
	t.Parallel()
	store := openWithTail(t)
	appendTo(t, store, feed.Positions(), 1, 2)
	store.writeMu.Lock() // as if bbolt were slow
	store.boltCommits.commitMu.Lock()
	dropped := make(chan error)
	go func() { dropped <- store.Drop(t.Context(), feed.Positions(), archive.Floor{Deleted: id(1)}) }()
	waitForRequests(&store.boltCommits, 1)
	store.boltCommits.commitMu.Unlock()
	appendTo(t, store, feed, 21, 30)
	appendTo(t, store, other, 1, 1)
	wantRecords(t, store, feed, 30)
	store.writeMu.Unlock()
	must(t, <-dropped)
}

func TestStoreWithTailAnswersLikeStoreWithout(t *testing.T) {
	t.Parallel()
	ctx, random := t.Context(), rand.New(rand.NewPCG(3, 4))
	logged, direct := open(t), withoutWAL(open(t))
	logged.wal.pages = minRingPages
	logged.db.NoSync, direct.db.NoSync = true, true
	compare := func(what any, call func(*Store) (any, error)) {
		got, gotErr := call(logged)
		want, wantErr := call(direct)
		if !reflect.DeepEqual(got, want) || fmt.Sprint(gotErr) != fmt.Sprint(wantErr) {
			t.Fatalf("%+v: got %v, %v; want %v, %v", what, got, gotErr, want, wantErr)
		}
	}
	last := 0
	recent := func() evtid.ID { return id(max(last-random.IntN(150), 0)) }
	for step := range 150 {
		prev := last
		last += 1 + random.IntN(40)
		for range 1 + step%20/19 { // sometimes a retry
			compare("append", func(s *Store) (any, error) { return s.Append(ctx, feed, id(prev), keyed(prev+1, last)) })
		}
		floors := []archive.Floor{{Deleted: recent()}, {Dropped: recent()}, {Lost: []archive.Span{{First: id(last).Next(), Last: id(last + 1)}}}}
		if i := random.IntN(30); i < len(floors) {
			compare(floors[i], func(s *Store) (any, error) { return nil, s.Drop(ctx, feed, floors[i]) })
			last += len(floors[i].Lost)
		}
		compare("streams", func(s *Store) (any, error) { return s.Streams() })
		for i := range 12 {
			r := archive.Range{After: recent(), To: recent(), Reverse: i%2 == 0, Key: []string{"", "k1", "k7"}[i%3]}
			if r.To.Less(r.After) {
				r.To = evtid.ID{}
			}
			compare(r, func(s *Store) (any, error) { return read(s, feed, r) })
			compare(r, func(s *Store) (any, error) { return s.Spans(ctx, feed, r, 1+i/2) })
			compare(r, func(s *Store) (any, error) { return s.Count(ctx, feed, []evtid.ID{r.After, r.To, id(last)}) })
		}
	}
}

// The writer appends to feed and then to other, so a consistent cut never has more records in other.
func TestReadsAreConsistentDuringCheckpoints(t *testing.T) {
	t.Parallel()
	const appends = 100
	store := openWithTail(t)
	appendTo(t, store, other, 1, 20)
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() {
		for n := 21; n <= appends; n++ {
			for _, stream := range []evtlog.StreamName{feed, other} {
				if _, err := store.Append(t.Context(), stream, id(n-1), archivetest.Records(n, n)); err != nil {
					t.Error(err)
				}
			}
		}
	})
	for n := 21; n <= appends; n++ {
		got, err := read(store, other, archive.Range{To: id(n), AtLeast: id(n)})
		must(t, err)
		streams, err := store.Streams()
		must(t, err)
		if !sameRecords(got, archivetest.Records(1, n)) || streams[0].Records-streams[1].Records > 1 {
			t.Fatalf("read %d of %d records, and the streams are %+v", len(got), n, streams)
		}
	}
}
