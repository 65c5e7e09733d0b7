package filestore

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// forget simulates the erasure of some records that have left the archive.
func (m *keyModel) forget(stream evtlog.StreamName) {
	through := map[string]evtid.ID{}
	for range m.random.IntN(30) {
		through[m.key()] = evtid.Earlier(m.floor(stream).Dropped, evtid.Later(m.anyID(stream), m.anyID(stream)))
	}
	must(m.t, m.store.Forget(m.t.Context(), stream, through))
	for key, id := range through {
		m.expectedSpans[streamKey{stream, key}] = m.expectedWithin(stream, archive.Range{Key: key, After: id, To: evtid.Max})
	}
}

// compareKeys compares one random page of the key list.
func (m *keyModel) compareKeys(stream evtlog.StreamName) {
	prefix, after, limit := m.key()[:m.random.IntN(2)], m.key()[1:], 1+m.random.IntN(70)
	deleted := m.floor(stream).Deleted
	var want []string
	for of, spans := range m.expectedSpans {
		isLive := slices.ContainsFunc(spans, func(s archive.Span) bool { return deleted.Less(s.Last) })
		if of.stream == stream && isLive && of.key > after && strings.HasPrefix(of.key, prefix) {
			want = append(want, of.key)
		}
	}
	slices.Sort(want)
	got, err := m.store.Keys(m.t.Context(), stream, prefix, after, limit)
	if err != nil || !slices.Equal(got, want[:min(limit, len(want))]) {
		m.t.Fatalf("%s: %d keys with prefix %q after %q are %q, %v; want %q", stream, limit, prefix, after, got, err, want)
	}
}

func customer(n int) string { return fmt.Sprint("customer-", n) }

func wantListed(t *testing.T, store *Store, want int) {
	t.Helper()
	got := 0
	for _, err := range tier.AllKeys(t.Context(), store, feed, "", "") {
		must(t, err)
		got++
	}
	must(t, store.Checkpoint())
	if rows := countRows(t, store, bucketKeyList); got != want || rows != want {
		t.Fatalf("%d keys are listed in %d rows, want %d", got, rows, want)
	}
}

func TestForgottenKeysLeaveNothingInTheFile(t *testing.T) {
	t.Parallel()
	const keys = 9000 // more than one drop holds
	store := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	appendKeyed(t, store, 1, keys, 3000, customer)
	must(t, store.Drop(t.Context(), feed, archive.Floor{Dropped: id(keys)}))
	wantListed(t, store, keys)
	through := map[string]evtid.ID{}
	for n := 1; n <= keys; n++ {
		through[customer(n)] = id(n)
	}
	must(t, store.Forget(t.Context(), feed, through))
	wantListed(t, store, 0)
	if rows := countRows(t, store, bucketKeys); rows != 1 {
		t.Errorf("the key index has %d rows, want only the end of its run", rows)
	}
	must(t, store.Compact(t.Context(), io.Discard))
	file, err := os.ReadFile(store.Path())
	must(t, err)
	if bytes.Contains(file, []byte("customer-")) {
		t.Error("the compacted file contains an erased key")
	}
}

func TestGCUnlistsExpiredKeysUnlessTheyReturn(t *testing.T) {
	t.Parallel()
	const keys = 5000 // more than one step examines
	store := open(t)
	appendKeyed(t, store, 1, keys, 1000, customer)
	must(t, store.Drop(t.Context(), feed, archive.Floor{Deleted: id(keys - 10)}))
	p := &gcPlan{store: store, gcPosition: new(gcPosition), budget: gcStepBytes}
	must(t, store.view(p.choose))
	appendKeyed(t, store, keys+1, keys+1, 1, func(int) string { return p.expired[0].keys[0].Key })
	must(t, store.Checkpoint())
	must(t, store.update(func(tx *bbolt.Tx) error { return store.deleteRows(tx, p) }))
	must(t, store.CollectGarbage(t.Context(), endOfTime))
	wantListed(t, store, 11)

	must(t, store.Drop(t.Context(), feed, archive.Floor{Deleted: id(keys + 1)}))
	must(t, store.CollectGarbage(t.Context(), endOfTime))
	wantListed(t, store, 0)
}

func TestKeyOfAFailedTransactionIsListedByTheRetry(t *testing.T) {
	t.Parallel()
	store := open(t)
	store.update(func(tx *bbolt.Tx) error {
		a := store.newApplier(tx)
		a.noteKeys(feed, []block.KeySpan{{Key: customer(1)}})
		return errors.Join(a.save(), ErrFull)
	})
	appendKeyed(t, store, 1, 1, 1, customer)
	wantListed(t, store, 1)
}

func TestSalvageCopiesTheKeyListOrAsksForTheBucket(t *testing.T) {
	t.Parallel()
	for _, isDamaged := range []bool{false, true} {
		store, rebuilt := openAt(t, filepath.Join(t.TempDir(), "archive.db")), open(t)
		appendKeyed(t, store, 1, 5, 1, customer)
		must(t, store.Drop(t.Context(), feed, archive.Floor{Dropped: id(3)}))
		want := 5
		if isDamaged {
			want = 2
			must(t, store.update(func(tx *bbolt.Tx) error {
				return tx.Bucket(bucketKeyList).Delete(keyListOf(tx, feed).rowKey(customer(2)))
			}))
			if _, err := store.Keys(t.Context(), feed, "", "", 9); !errors.Is(err, archive.ErrCorrupt) {
				t.Errorf("listing with a missing row: %v", err)
			}
		}
		must(t, store.Close())
		s, err := OpenSalvage(store.Path())
		must(t, err)
		must(t, errors.Join(s.CopyTo(t.Context(), rebuilt, noCopy), s.Close()))
		wantListed(t, rebuilt, want)
		if slices.Contains(s.Unindexed, feed) != isDamaged {
			t.Errorf("damaged: %t, but the streams to index are %v", isDamaged, s.Unindexed)
		}
	}
}
