package filestore

import (
	"fmt"
	"testing"

	berrors "go.etcd.io/bbolt/errors"
	"golang.org/x/sys/windows"
)

func TestFullDiskIsRecognisedOnWindows(t *testing.T) {
	for _, cause := range []error{windows.ERROR_DISK_FULL, windows.ERROR_HANDLE_DISK_FULL, berrors.ErrMaxSizeReached} {
		if !isDiskFull(fmt.Errorf("write: %w", cause)) {
			t.Errorf("%q does not count as a full disk", cause)
		}
	}
	store := open(t)
	appendTo(t, store, feed, 1, 1)
	if store.db.MaxSize == 0 {
		t.Error("bbolt may try to extend the file beyond the free space")
	}
}
