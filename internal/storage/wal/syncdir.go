package wal

import (
	"errors"
	"os"
	"runtime"
)

// SyncDir makes the names in a directory durable. Sync a new file before its directory.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		// Syncing a file also stores its directory entry there, and os.File cannot sync a directory.
		return nil
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
