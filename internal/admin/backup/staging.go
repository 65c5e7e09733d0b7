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
	"github.com/evtlog/evtlog/internal/storage/busyfile"
	"github.com/evtlog/evtlog/internal/storage/filestore"
)

// stagingDir is the temporary directory NAME.partNNN into which a backup is written. The writing
// process locks a file inside it. The operating system releases that lock if the process is killed,
// so the next backup can tell an abandoned directory from one in use.
//
// Only the process that removes the lock file may rename or remove the directory. This ensures that
// a backup which another process has started to remove never receives its final name.
type stagingDir struct {
	path string
	lock *flock.Flock
}

const lockFile = "unfinished-backup.lock"

var stagingName = regexp.MustCompile(`\.part[0-9]+$`)

// newStagingDir creates and locks the temporary directory for a backup that will be named dir.
func newStagingDir(dir string) (*stagingDir, error) {
	path, err := os.MkdirTemp(filepath.Dir(dir), filepath.Base(dir)+".part")
	if err != nil {
		return nil, fmt.Errorf("cannot create backup directory %q: %w", dir, err)
	}
	u := &stagingDir{path: path, lock: flock.New(filepath.Join(path, lockFile))}
	if err := u.lock.Lock(); err != nil {
		u.discard()
		return nil, fmt.Errorf("cannot lock temporary backup directory %q: %w", path, err)
	}
	return u, nil
}

// removeLock unlocks and removes the lock file. Windows cannot remove it while it is open.
func (u *stagingDir) removeLock() error {
	if err := u.lock.Close(); err != nil {
		return err
	}
	return os.Remove(u.lock.Path())
}

// rename moves the finished backup to its final path.
func (u *stagingDir) rename(dir string) error {
	if err := u.removeLock(); err != nil {
		return fmt.Errorf("cannot finish the backup, possibly because another backup removed its temporary directory: %w; run the backup again", err)
	}
	return busyfile.Retry(func() error { return filestore.Rename(u.path, dir) })
}

// discard removes the directory, unless it was renamed.
func (u *stagingDir) discard() {
	_ = u.lock.Close()
	_ = os.RemoveAll(u.path)
}

// removeAbandoned removes the staging directories that killed backups have left in folder, because
// they contain records that a later erasure would miss. It skips directories that it cannot remove,
// such as another user's.
func removeAbandoned(folder string) {
	entries, _ := os.ReadDir(folder)
	for _, e := range entries {
		if e.IsDir() && stagingName.MatchString(e.Name()) {
			removeIfAbandoned(filepath.Join(folder, e.Name()))
		}
	}
}

func removeIfAbandoned(path string) {
	// A backup creates its archive file after taking the lock. If that file is missing, the backup
	// may be just starting.
	if _, err := os.Stat(datadir.Dir(path).Archive()); err != nil {
		return
	}
	// Do not create the lock file, because a directory without one belongs to the user.
	u := &stagingDir{path: path, lock: flock.New(filepath.Join(path, lockFile), flock.SetFlag(os.O_RDWR))}
	locked, err := u.lock.TryLock()
	if err != nil {
		return
	}
	if !locked {
		return
	}
	if mayBeDataDirectory(datadir.Dir(path)) {
		_ = u.lock.Close()
		return
	}
	if err := u.removeLock(); err != nil {
		return
	}
	u.discard()
}

// mayBeDataDirectory reports whether a user may have turned a killed backup into a data directory,
// because it contains settings or a process has its archive file open.
func mayBeDataDirectory(dir datadir.Dir) bool {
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
