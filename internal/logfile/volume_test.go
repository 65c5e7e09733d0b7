package logfile

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	goruntime "runtime"
	"sync"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func TestConformance(t *testing.T) {
	t.Parallel()
	v := open(t)
	archivetest.Conformance(t, func(*testing.T) archive.Archive { return v })
}

// What was appended is there after the file was closed and opened again.
func TestReopen(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "archive.db")
	for round := range 5 {
		v, err := Open(path)
		if err != nil {
			t.Fatal(err)
		}
		appendTo(t, v, feed, round*100+1, (round+1)*100)
		appendTo(t, v, other, round+1, round+1)
		wantHolds(t, v, feed, (round+1)*100)
		streams, err := v.Streams()
		want := []archive.Stream{
			{Name: feed, Records: uint64(round+1) * 100, Watermark: id((round + 1) * 100)},
			{Name: other, Records: uint64(round + 1), Watermark: id(round + 1)},
		}
		if err != nil || !reflect.DeepEqual(streams, want) {
			t.Errorf("streams %v, %v; want %v", streams, err, want)
		}
		if rep := verify(t, v); rep.Records != uint64(round+1)*101 || rep.Commits != uint64(round+1)*2 {
			t.Errorf("verified %+v", rep)
		}
		if err := v.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// Appends that wait at the same time share a transaction: a hundred of them take
// far fewer than a hundred.
func TestAppendsShareATransaction(t *testing.T) {
	t.Parallel()
	v := open(t)
	before := 0
	transactions := func(tx *bbolt.Tx) error {
		before = tx.ID()
		return nil
	}
	if err := v.view(transactions); err != nil {
		t.Fatal(err)
	}
	v.appends.writing.Lock() // until all of them wait
	var wg sync.WaitGroup
	for i := range 100 {
		wg.Go(func() {
			stream := feed + evtlog.StreamName(rune('a'+i%26)) + evtlog.StreamName(rune('a'+i/26))
			if _, err := v.Append(t.Context(), stream, id(0), archivetest.Records(1, 3)); err != nil {
				t.Error(err)
			}
		})
	}
	for waiting := 0; waiting < 100; goruntime.Gosched() {
		v.appends.mu.Lock()
		waiting = len(v.appends.waiting)
		v.appends.mu.Unlock()
	}
	v.appends.writing.Unlock()
	wg.Wait()
	err := v.view(func(tx *bbolt.Tx) error {
		if used := tx.ID() - before; used > 3 {
			t.Errorf("100 appends took %d transactions", used)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

// A rejected append leaves nothing in the file, also if it is the last one.
func TestRefusedAppend(t *testing.T) {
	t.Parallel()
	v := open(t)
	appendTo(t, v, feed, 1, 10)
	_, err := v.Append(t.Context(), feed, id(5), archivetest.Records(11, 12))
	wantError(t, "append", err, archive.ErrConflict)
	if rep := verify(t, v); rep.Entries != 1 || v.State().Sequence != v.Last() {
		t.Errorf("%+v of a log that ends at %d", rep, v.Last())
	}
}

func TestClose(t *testing.T) {
	t.Parallel()
	v := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	appendTo(t, v, feed, 1, 10)
	waiting := make(chan error, 1)
	go func() {
		for _, err := range v.Read(context.Background(), feed, archive.Range{AtLeast: id(11)}) {
			waiting <- err
		}
	}()
	if err := errors.Join(v.Close(), v.Close()); err != nil {
		t.Fatal(err)
	}
	_, appendErr := v.Append(t.Context(), feed, id(10), archivetest.Records(11, 12))
	_, watermarkErr := v.Watermark(t.Context(), feed)
	wantError(t, "append", appendErr, evtlog.ErrStopped)
	wantError(t, "watermark", watermarkErr, evtlog.ErrStopped)
	wantError(t, "read", holds(v, feed, 10), evtlog.ErrStopped)
	wantError(t, "read that waits", <-waiting, evtlog.ErrStopped)
}

func TestOpenRefuses(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	locked := filepath.Join(dir, "locked.db")
	openAt(t, locked)
	foreign := filepath.Join(dir, "foreign.db")
	db, err := bbolt.Open(foreign, 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	empty, text := filepath.Join(dir, "empty.db"), filepath.Join(dir, "text.db")
	if err := errors.Join(os.WriteFile(empty, nil, 0o600), os.WriteFile(text, make([]byte, 64<<10), 0o600)); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]error{
		locked: archive.ErrLocked, foreign: ErrFormat, empty: archive.ErrCorrupt, text: archive.ErrCorrupt,
		filepath.Join(dir, "missing", "a.db"): os.ErrNotExist,
	} {
		before, _ := os.ReadFile(path)
		_, err := Open(path)
		wantError(t, path, err, want)
		if after, _ := os.ReadFile(path); path != locked && string(after) != string(before) {
			t.Errorf("%s was changed", path)
		}
	}
}

// A node's file can be read, but not written behind the node's back.
func TestMembersFile(t *testing.T) {
	t.Parallel()
	v := open(t)
	appendTo(t, v, feed, 1, 10)
	if err := v.SetIdentity("cluster-1", "a-1"); err != nil {
		t.Fatal(err)
	}
	_, err := v.Append(t.Context(), feed, id(10), archivetest.Records(11, 12))
	wantError(t, "append", err, ErrMember)
	wantHolds(t, v, feed, 10)
}
