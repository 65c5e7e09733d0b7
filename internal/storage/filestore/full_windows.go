package filestore

import (
	"math"
	"os"
	"path/filepath"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"
	"golang.org/x/sys/windows"

	"github.com/evtlog/evtlog/internal/storage/diskspace"
)

var diskFullErrors = []error{
	windows.ERROR_DISK_FULL, windows.ERROR_HANDLE_DISK_FULL, windows.ERROR_DISK_QUOTA_EXCEEDED, windows.ERROR_FILE_TOO_LARGE,
	berrors.ErrMaxSizeReached,
}

// limitGrowth makes the current write transaction fail early if the file would outgrow the free
// space. On Windows, bbolt unmaps the file before extending it, and is unusable if the extension fails.
func limitGrowth(db *bbolt.DB) {
	db.MaxSize = 0 // no limit if the sizes are unknown
	info, err := os.Stat(db.Path())
	if err != nil {
		return
	}
	space, err := diskspace.Of(filepath.Dir(db.Path()))
	if err != nil {
		return
	}
	db.MaxSize = int(min(uint64(info.Size())+space.Free, math.MaxInt))
}
