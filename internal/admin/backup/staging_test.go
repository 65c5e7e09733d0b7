package backup

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/storage/filestore"
)

func TestABackupRemovesOnlyWhatKilledBackupsHaveLeft(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	folder := t.TempDir()
	begin := func(name string) *stagingDir {
		u, err := newStagingDir(filepath.Join(folder, name))
		check(err)
		t.Cleanup(u.discard)
		check(os.WriteFile(datadir.Dir(u.path).Archive(), []byte("records"), 0o600))
		return u
	}
	killed, running := begin("monday"), begin("tuesday")
	check(killed.lock.Close())
	users := filepath.Join(folder, "mine.part1")
	check(begin("mine").rename(users))

	abandon := func(name string) (datadir.Dir, *filestore.Store) {
		u, err := newStagingDir(filepath.Join(folder, name))
		check(err)
		check(u.lock.Close())
		file, err := filestore.Open(datadir.Dir(u.path).Archive())
		check(err)
		t.Cleanup(func() { _ = file.Close() })
		return datadir.Dir(u.path), file
	}
	inUse, _ := abandon("in-use")
	unused, file := abandon("unused")
	check(file.Close())
	adopted, file := abandon("adopted")
	check(file.Close())
	d, err := datadir.Open(t.Context(), adopted, datadir.Options{Purpose: datadir.Restore})
	check(err)
	check(d.Close())

	_, err = Create(t.Context(), filepath.Join(folder, "wednesday"), Store{}, func(context.Context) ([]archive.Stream, error) { return nil, nil })
	check(err)

	for path, want := range map[string]bool{
		killed.path: false, running.path: true, users: true,
		string(inUse): true, string(unused): false, string(adopted): true,
		filepath.Join(folder, "wednesday"): true, filepath.Join(folder, "wednesday", lockFile): false,
	} {
		if _, err := os.Stat(path); (err == nil) != want {
			t.Errorf("%s should exist: %t, but Stat returns %v", path, want, err)
		}
	}
	check(running.rename(filepath.Join(folder, "tuesday")))
}
