package backup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"

	"github.com/gofrs/flock"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/storage/filestore"
)

// unfinished is the directory NAME.partNNN, into which a backup is written. It has a lock file, which
// the writing process holds. The system releases the lock of a killed process, so the next backup
// can tell an abandoned directory from one in use.
//
// Only the process that removes the lock file may then rename or remove the directory. So a backup
// that another process has begun to remove never gets its final name.
type unfinished struct {
	path string
	lock *flock.Flock
}

const lockFile = "unfinished-backup.lock"

var unfinishedName = regexp.MustCompile(`\.part[0-9]+$`)

// newUnfinished creates and locks the temporary directory for a backup that will be named dir.
func newUnfinished(dir string) (*unfinished, error) {
	path, err := os.MkdirTemp(filepath.Dir(dir), filepath.Base(dir)+".part")
	if err != nil {
		return nil, err
	}
	u := &unfinished{path: path, lock: flock.New(filepath.Join(path, lockFile))}
	if err := u.lock.Lock(); err != nil {
		u.discard()
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return u, nil
}

// removeLock unlocks and removes the lock file. Windows cannot remove it while it is open.
func (u *unfinished) removeLock() error {
	if err := u.lock.Close(); err != nil {
		return err
	}
	return os.Remove(u.lock.Path())
}

// rename gives the complete backup its name.
func (u *unfinished) rename(dir string) error {
	if err := u.removeLock(); err != nil {
		return fmt.Errorf("%w; another backup may have removed this one; repeat it", err)
	}
	return filestore.Rename(u.path, dir)
}

// discard removes the directory, unless it was renamed.
func (u *unfinished) discard() {
	_ = u.lock.Close()
	_ = os.RemoveAll(u.path)
}

// removeAbandoned removes the unfinished backups in a folder whose process has ended. They have
// records that no erasure reaches. It skips those that it cannot remove, such as another user's.
func removeAbandoned(folder string) {
	entries, _ := os.ReadDir(folder)
	for _, e := range entries {
		if e.IsDir() && unfinishedName.MatchString(e.Name()) {
			removeIfAbandoned(filepath.Join(folder, e.Name()))
		}
	}
}

func removeIfAbandoned(path string) {
	// A backup creates its archive once it has the lock. Without one, it may be about to begin.
	if _, err := os.Stat(datadir.Dir(path).Archive()); err != nil {
		return
	}
	// This does not create the lock file: a directory without one is the user's.
	u := &unfinished{path: path, lock: flock.New(filepath.Join(path, lockFile), flock.SetFlag(os.O_RDWR))}
	locked, err := u.lock.TryLock()
	if err != nil || !locked {
		return
	}
	if mayBeAdopted(datadir.Dir(path)) {
		_ = u.lock.Close()
		return
	}
	if err := u.removeLock(); err != nil {
		return
	}
	u.discard()
}

// mayBeAdopted reports whether a user may have made a data directory of a killed backup: it has
// settings, or a process has its archive open.
func mayBeAdopted(dir datadir.Dir) bool {
	if hasSettings(dir) {
		return true
	}
	file, err := filestore.Open(dir.Archive())
	if err != nil {
		return !errors.Is(err, archive.ErrCorrupt)
	}
	_ = file.Close()
	return hasSettings(dir) // Open may have waited for a restore
}

func hasSettings(dir datadir.Dir) bool {
	_, err := os.Stat(dir.Settings())
	return !errors.Is(err, fs.ErrNotExist)
}
