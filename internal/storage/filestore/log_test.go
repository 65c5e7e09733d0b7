package filestore

import (
	"bytes"
	"crypto/sha256"
	"path/filepath"
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

// entry returns an entry that appends the records from..to after the record prev.
func entry(t *testing.T, sequence uint64, prev, from, to int) Entry {
	t.Helper()
	blocks, err := block.Encode(feed, id(prev), archivetest.Records(from, to))
	if err != nil || len(blocks) != 1 {
		t.Fatal(len(blocks), err)
	}
	return Entry{Sequence: sequence, Term: 3, Time: time.Unix(0, 7), Data: blocks[0].Data}
}

func storeEntries(t *testing.T, store *Store, entries ...Entry) {
	t.Helper()
	if err := store.StoreEntries(entries); err != nil {
		t.Fatal(err)
	}
}

// A node stores entries first and applies them once they are committed.
func TestStoredEntriesBecomeVisibleWhenApplied(t *testing.T) {
	t.Parallel()
	store := open(t)
	entries := []Entry{
		{Sequence: 1, Term: 1, Type: TypeMembers, Time: time.Unix(0, 0), Data: []byte("members")},
		entry(t, 2, 0, 1, 10),
		entry(t, 3, 10, 11, 20),
		entry(t, 4, 0, 1, 10),   // a duplicate
		entry(t, 5, 10, 15, 30), // lost the race
		entry(t, 6, 20, 21, 25),
	}
	storeEntries(t, store, entries...)
	wantRecords(t, store, feed, 0)
	if last, err := store.LastCommand(); last != 6 || err != nil {
		t.Errorf("last block %d, %v", last, err)
	}
	results, err := store.Apply(entries[:5])
	if err != nil {
		t.Fatal(err)
	}
	want := []Result{
		{},
		{Watermark: id(10), Accepted: true},
		{Watermark: id(20), Accepted: true},
		{Watermark: id(10), Accepted: true, Duplicate: true},
		{Watermark: id(20)},
	}
	for i, r := range results {
		if r != want[i] {
			t.Errorf("entry %d: %+v, want %+v", i+1, r, want[i])
		}
	}
	// After a restart Raft may pass applied entries again.
	if _, err := store.Apply(entries); err != nil {
		t.Fatal(err)
	}
	wantRecords(t, store, feed, 25)
	for i, want := range []bool{false, true, true, true, false, true} {
		c, err := block.Parse(entries[i].Data)
		if held, holdsErr := store.HasBlock(c); err == nil && (held != want || holdsErr != nil) {
			t.Errorf("entry %d is held: %t, %v", i+1, held, holdsErr)
		}
	}
	if at, members, err := store.Members(); at != 1 || string(members) != "members" || err != nil {
		t.Errorf("members %d %q %v", at, members, err)
	}
	e, err := store.Entry(3)
	if err != nil || e.Term != 3 || !e.Time.Equal(time.Unix(0, 7)) || string(e.Data) != string(entries[2].Data) {
		t.Errorf("entry 3: %+v, %v", e, err)
	}
	for _, outside := range []uint64{0, 7} {
		_, err := store.Entry(outside)
		wantError(t, "an entry outside the log", err, ErrNoEntry)
	}
}

// Another leader may replace the end of the log, but no applied entries.
func TestTruncateDeletesOnlyUnappliedEntries(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "archive.db")
	store := openAt(t, path)
	storeEntries(t, store, entry(t, 1, 0, 1, 10), entry(t, 2, 10, 11, 5000), entry(t, 3, 5000, 5001, 5002))
	if _, err := store.Apply([]Entry{entry(t, 1, 0, 1, 10)}); err != nil {
		t.Fatal(err)
	}
	if err := store.Truncate(1); err == nil {
		t.Error("an applied entry was deleted")
	}
	if err := store.Truncate(2); err != nil {
		t.Fatal(err)
	}
	if last := store.Last(); last != 1 {
		t.Errorf("the log ends at %d", last)
	}
	next := entry(t, 2, 10, 11, 12)
	storeEntries(t, store, next)
	if _, err := store.Apply([]Entry{next}); err != nil {
		t.Fatal(err)
	}
	wantRecords(t, store, feed, 12)
	verify(t, store)
}

// A local archive and a Raft node reach the same hashes through different write paths.
func TestSameBlocksProduceSameHashChain(t *testing.T) {
	t.Parallel()
	local, node := open(t), open(t)
	var all []Entry
	var requests []*boltRequest
	for n := range 2 * ChainInterval {
		e := entry(t, uint64(n+1), n, n+1, n+1)
		all, requests = append(all, e), append(requests, &boltRequest{entries: []Entry{{Data: e.Data}}})
	}
	if err := local.commitToBolt(requests); err != nil {
		t.Fatal(err)
	}
	storeEntries(t, node, all...)
	if _, err := node.Apply(all); err != nil {
		t.Fatal(err)
	}
	if local.State().Chain != node.State().Chain {
		t.Error("the chains differ")
	}
	for _, at := range []uint64{ChainInterval, 2 * ChainInterval} {
		a, errA := local.ChainAt(at)
		b, errB := node.ChainAt(at)
		if len(a) != sha256.Size || !bytes.Equal(a, b) || errA != nil || errB != nil {
			t.Errorf("chains at %d: %x %x", at, a, b)
		}
	}
	if chain, _ := node.ChainAt(3 * ChainInterval); chain != nil {
		t.Error("there is a chain for what was not applied")
	}
}
