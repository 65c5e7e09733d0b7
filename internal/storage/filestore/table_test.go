package filestore

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"go.etcd.io/bbolt"
)

func TestTableAgainstAMap(t *testing.T) {
	t.Parallel()
	store := openAt(t, filepath.Join(t.TempDir(), "archive.db"))
	store.db.NoSync = true
	random := rand.New(rand.NewPCG(1, 2))
	want := map[string][]byte{}
	change := func(rows table) error {
		key := strconv.Itoa(random.IntN(60))
		if random.IntN(2) == 0 {
			delete(want, key)
			return rows.Delete([]byte(key))
		}
		want[key] = bytes.Repeat([]byte{byte(random.Int())}, random.IntN(1<<random.IntN(14)))
		return rows.Put([]byte(key), want[key])
	}
	for range 300 {
		must(t, store.update(func(tx *bbolt.Tx) error {
			rows := tableOf(tx, bucketIndex)
			for range 1 << random.IntN(7) {
				if err := change(rows); err != nil {
					return err
				}
			}
			wantRows(t, rows, want)
			return nil
		}))
	}
	must(t, CheckPages(store.path))
}

// wantRows compares a table with want, by iterating in both directions.
func wantRows(t *testing.T, rows table, want map[string][]byte) {
	t.Helper()
	var forward, backward []string
	c := rows.Cursor()
	for key, value := c.First(); key != nil; key, value = c.Next() {
		forward = append(forward, string(key))
		if !bytes.Equal(value, want[string(key)]) {
			t.Errorf("row %s has the wrong value", key)
		}
	}
	for key, _ := c.Below([]byte{0xff}); !bytes.Equal(key, headKey); key, _ = c.Below(key) {
		backward = append(backward, string(key))
	}
	slices.Reverse(backward)
	if keys := slices.Sorted(maps.Keys(want)); !slices.Equal(forward, keys) || !slices.Equal(backward, keys) {
		t.Errorf("keys %v forward and %v backward, want %v", forward, backward, keys)
	}
}
