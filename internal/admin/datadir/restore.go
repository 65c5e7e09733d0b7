package datadir

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/storage/filestore"
)

// FinishBackup writes the settings that make dir a self-contained backup, which uses the in-process
// Redis and its own bucket. The caller must first write the history and the archive file, and close
// that file. dir may be renamed afterwards.
func FinishBackup(dir Dir) error {
	d := &Directory{dir: dir}
	if err := d.openFile(dir.Archive()); err != nil {
		return err
	}
	s := settings{}.orDefault()
	s.Backup = true
	err := d.adoptArchive(s)
	return errors.Join(err, d.file.Close())
}

// DamagedBackupRemedy is the advice in errors about a damaged backup.
const DamagedBackupRemedy = "use another backup"

// OpenBackup opens dir for reading, as the source of a restore. Unlike the errors of [Open], its
// errors about a damaged or missing archive file do not suggest restoring dir itself.
func OpenBackup(ctx context.Context, dir Dir, openS3 archive.S3Opener) (*Directory, error) {
	d, err := Open(ctx, dir, Options{Purpose: Read, History: history.Config{S3: openS3}})
	if damage, ok := errors.AsType[*filestore.CorruptError](err); ok {
		return nil, filestore.WithRemedy(damage, DamagedBackupRemedy)
	}
	if lost, ok := errors.AsType[*needsRestoreError](err); ok {
		return nil, fmt.Errorf("cannot open backup %q: %s; %s", dir, lost.reason, DamagedBackupRemedy)
	}
	return d, err
}

func (d *Directory) isRestoring() bool {
	return d.opts.Purpose == Restore || d.opts.Purpose == DryRestore
}

// openForRestore opens the existing archive file if it is usable, and otherwise replaces it with an
// empty file. If the file is empty or the settings are missing, the directory is marked so that it
// cannot be served before FinishRestore.
func (d *Directory) openForRestore(ctx context.Context) error {
	usable, err := d.inspectArchive(ctx)
	if err != nil {
		return err
	}
	if !usable {
		if err := d.replaceArchive(); err != nil {
			return err
		}
	}
	if d.opts.Purpose == DryRestore {
		return d.openBucket()
	}
	streams, err := d.file.Streams()
	if err != nil {
		return err
	}
	if len(streams) == 0 || !d.saved.exist() {
		s := d.saved.orDefault()
		s.Restoring = true
		if err := d.adoptArchive(s); err != nil {
			return err
		}
	}
	return d.openBucket()
}

// inspectArchive reads the settings, opens the archive if it exists, and reports whether a restore can
// continue it. It changes nothing.
func (d *Directory) inspectArchive(ctx context.Context) (usable bool, err error) {
	info, err := os.Stat(d.dir.Archive())
	if err == nil && info.Size() > 0 {
		err = d.openFile(d.dir.Archive())
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return false, err
	}
	d.saved, err = d.dir.readSettings()
	if err != nil {
		return false, err
	}
	if _, err := Check(d.dir, d.opts); err != nil {
		return false, err
	}
	if d.file == nil {
		return false, nil
	}
	if !d.saved.exist() {
		return true, nil
	}
	err = d.checkReusable(ctx)
	if lost, ok := errors.AsType[*needsRestoreError](err); ok {
		return lost.keepsArchive, nil
	}
	return err == nil, err
}

// checkReusable checks the archive file's label. Unless a restore is in progress or the caller has
// named a bucket, it also checks that the file is not behind the saved bucket.
func (d *Directory) checkReusable(ctx context.Context) error {
	if err := d.checkArchive(); err != nil {
		return err
	}
	if d.saved.Restoring || d.opts.History.Bucket != "" {
		return nil
	}
	if err := d.openBucket(); err != nil {
		return err
	}
	return d.checkArchiveReachesBucket(ctx)
}

// replaceArchive opens an empty archive file. An old file that contains streams is renamed, so that
// no record is deleted.
func (d *Directory) replaceArchive() error {
	if d.file != nil {
		streams, err := d.file.Streams()
		if err != nil {
			return err
		}
		if len(streams) == 0 {
			return nil
		}
		d.replacedArchive = d.newReplacedName()
		err = d.file.Close()
		d.file = nil
		if err != nil {
			return err
		}
	}
	if d.opts.Purpose == DryRestore {
		return d.openScratchArchive()
	}
	if err := os.MkdirAll(string(d.dir), 0o700); err != nil {
		return err
	}
	if err := d.removeArchive(); err != nil {
		return err
	}
	return d.openFile(d.dir.Archive())
}

func (d *Directory) newReplacedName() string { return d.dir.Archive() + ".replaced-" + rand.Text()[:8] }

// removeArchive frees the path of the archive file. It renames a file that contains streams, and
// deletes only a file of zero length. It also renames the write-ahead log that a lost file has left.
func (d *Directory) removeArchive() error {
	if d.replacedArchive != "" { // closing the file has removed its log
		return filestore.Rename(d.dir.Archive(), d.replacedArchive)
	}
	if err := filestore.MoveWAL(d.dir.Archive(), d.newReplacedName()); err != nil {
		return err
	}
	if isAbsent(d.dir.Archive()) {
		return nil
	}
	return os.Remove(d.dir.Archive())
}

// openScratchArchive opens a temporary archive file for a dry run. If the data directory does not
// exist, the scratch folder takes its place.
func (d *Directory) openScratchArchive() error {
	path, err := d.scratchPath("archive.db")
	if err != nil {
		return err
	}
	if isAbsent(string(d.dir)) {
		d.dir = Dir(d.scratch)
	}
	d.file, err = archivefile.Create(path)
	return err
}

// ReplacedArchive returns the new path of an archive file that the restore has replaced, or "".
func (d *Directory) ReplacedArchive() string { return d.replacedArchive }

// FinishRestore marks the restore as complete and saves its Redis and bucket, so that the directory
// can be served again. Call it after Start and before the runtime stops.
func (d *Directory) FinishRestore(ctx context.Context) error {
	if d.opts.Purpose == DryRestore {
		return nil
	}
	err := d.checkArchiveReachesBucket(ctx)
	if lost, ok := errors.AsType[*needsRestoreError](err); ok && lost.keepsArchive {
		return fmt.Errorf("the selected streams were restored, but data directory %q cannot be used yet: %s; restore the remaining streams", d.dir, lost.reason)
	}
	if err != nil {
		return err
	}
	s := d.chosenSettings()
	s.Restoring = false
	return d.save(s)
}
