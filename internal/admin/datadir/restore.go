package datadir

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"

	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/internal/storage/filestore"
)

// Finish turns dir into a backup, once the caller has written its archive and its history. The backup uses
// the in-process Redis and its own bucket. Close the archive first. dir may be renamed afterwards.
func Finish(dir Dir) error {
	d := &Directory{dir: dir}
	if err := d.openFile(dir.Archive()); err != nil {
		return err
	}
	s := settings{}.orDefault()
	s.Backup = true
	err := d.adoptArchive(s)
	return errors.Join(err, d.file.Close())
}

func (d *Directory) restores() bool { return d.opts.Purpose == Restore || d.opts.Purpose == DryRestore }

// openForRestore keeps an archive that can be served. In place of any other it opens an empty one, and
// marks the directory, so that it is not served before FinishRestore.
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
	if len(streams) == 0 || !d.remembered.exist() {
		s := d.remembered.orDefault()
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
	d.remembered, err = d.dir.readSettings()
	if err != nil {
		return false, err
	}
	if _, err := Check(d.dir, d.opts); err != nil || d.file == nil {
		return false, err
	}
	if !d.remembered.exist() {
		return true, nil
	}
	err = d.checkArchive()
	if err == nil && !d.remembered.Restoring && d.opts.History.Bucket == "" {
		err = d.openBucket()
		if err == nil {
			err = d.checkArchiveReachesBucket(ctx)
		}
	}
	if lost, ok := errors.AsType[*lostError](err); ok {
		return lost.keepsArchive, nil
	}
	return err == nil, err
}

// replaceArchive opens an empty archive. It renames a file that has streams, and deletes no record.
func (d *Directory) replaceArchive() error {
	if d.file != nil {
		streams, err := d.file.Streams()
		if err != nil || len(streams) == 0 {
			return err
		}
		d.setAside = d.dir.Archive() + ".replaced-" + rand.Text()[:8]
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

// removeArchive makes room for a new file. A file that is not set aside has no bytes.
func (d *Directory) removeArchive() error {
	switch {
	case d.setAside != "":
		return filestore.Rename(d.dir.Archive(), d.setAside)
	case isAbsent(d.dir.Archive()):
		return nil
	}
	return os.Remove(d.dir.Archive())
}

// openScratchArchive opens a temporary archive. If the directory does not exist, all of it is temporary.
func (d *Directory) openScratchArchive() error {
	path, err := d.scratchPath("archive.db")
	if err != nil {
		return err
	}
	if isAbsent(string(d.dir)) {
		d.dir = Dir(d.scratch)
	}
	d.file, err = archivefile.Open(path)
	return err
}

// SetAside returns the new path of an archive file that the restore has replaced, or "".
func (d *Directory) SetAside() string { return d.setAside }

// FinishRestore lets the directory be served, with the Redis and the bucket of the restore. Call it
// after Start, and before the runtime stops.
func (d *Directory) FinishRestore(ctx context.Context) error {
	if d.opts.Purpose == DryRestore {
		return nil
	}
	err := d.checkArchiveReachesBucket(ctx)
	if lost, ok := errors.AsType[*lostError](err); ok && lost.keepsArchive {
		return fmt.Errorf("the selected streams are restored, but %s cannot be used yet: %s; restore the remaining streams", d.dir, lost.reason)
	}
	if err != nil {
		return err
	}
	s := d.chosen()
	s.Restoring = false
	return d.save(s)
}
