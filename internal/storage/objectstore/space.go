package objectstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/diskspace"
	"github.com/evtlog/evtlog/internal/storage/suggest"
)

// Deleting a stream first writes a small object that marks the deletion, and only then removes the
// large objects. A bucket in a directory therefore keeps room for a small object.
const (
	smallObjectBytes = 16 << 10
	// ballastFile occupies that room, so that other programs cannot take it.
	ballastFile = ".ballast"
	// partFile receives an object before it is renamed. The name is fixed, so that the next write
	// overwrites anything that a crash left behind.
	partFile = ".part"
)

// checkRoom returns an error if a write would add records to a disk that is nearly full. Uploads may use
// half of the reserve that appends leave, because the archive can drop only uploaded records.
func (d *dirStore) checkRoom(old archive.Object, data []byte) error {
	if int64(len(data)) <= max(old.Size, smallObjectBytes) {
		return nil
	}
	disk, err := diskspace.Of(d.root)
	if err != nil {
		return nil // the write itself reports a full disk
	}
	isUnlimited := disk.Size == 0
	if isUnlimited || disk.Free >= disk.Reserve()/2+uint64(len(data)) {
		return nil
	}
	return d.noSpaceError(data)
}

func (d *dirStore) noSpaceError(data []byte) error {
	dir := filepath.Dir(d.root)
	return fmt.Errorf("%w for an object of %d bytes; %s (to return a deleted stream's space to the disk, stop the process and %s)",
		evtlog.ErrNoSpace, len(data), diskspace.FullRemedy(dir), suggest.Run("evtlog archive compact --yes", dir))
}

// writePart writes partFile durably. The caller must hold the store's lock.
func (d *dirStore) writePart(data []byte) error {
	err := writeOrRemove(d.path(partFile), data)
	if errors.Is(err, syscall.ENOSPC) && len(data) <= smallObjectBytes {
		_ = os.Remove(d.path(ballastFile))
		err = writeOrRemove(d.path(partFile), data)
	}
	if errors.Is(err, syscall.ENOSPC) {
		return d.noSpaceError(data)
	}
	return err
}

// keepBallast creates ballastFile if it is missing and the disk has room.
func (d *dirStore) keepBallast() {
	if _, err := os.Stat(d.path(ballastFile)); err != nil {
		_ = writeOrRemove(d.path(ballastFile), make([]byte, 4*smallObjectBytes))
	}
}

// writeOrRemove removes the file after a failure, because the file may occupy the rest of the disk.
func writeOrRemove(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o640)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}
