package keys_test

import (
	"path/filepath"
	"testing"

	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// Only another Redis client can write a record with several key fields.
func TestErasureMatchesEveryKeyField(t *testing.T) {
	t.Parallel()
	for what, c := range map[string]struct {
		firstKey string
		restore  bool
	}{
		"after another key":               {firstKey: "bob"},
		"after an invalid key":            {firstKey: ""},
		"after a restore from the bucket": {firstKey: "bob", restore: true},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			ctx, srv, bucket := wait.Context(t), redistest.Start(t), t.TempDir()
			newArchive := func() *history.Archive {
				store, err := history.New(openFile(t, filepath.Join(t.TempDir(), "archive.db")), history.Config{Bucket: bucket})
				check(t, err)
				return store
			}
			store := newArchive()
			s := open(t, srv.URL(), archivedIn(store))
			srv.Do("XADD", name.Key(), "*", "key", c.firstKey, "key", "ada")
			kept := add(t, s, 1)[0]
			archiveAll(t, s)
			if c.restore {
				check(t, s.Close(ctx))
				check(t, store.Upload(ctx, name))
				store = newArchive()
				_, err := store.Restore(ctx, name)
				check(t, err)
				s = open(t, redistest.Start(t).URL(), archivedIn(store))
			}
			if n, err := s.Erase(ctx, "ada"); n != 1 || err != nil {
				t.Errorf("Erase returns %d, %v; want 1", n, err)
			}
			wantRecords(t, s, kept)
		})
	}
}
