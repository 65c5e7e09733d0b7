//go:build unix

package datadir

import (
	"fmt"
	"io/fs"
	"os"
	"syscall"
)

// ownerOf returns the user ID of a file's owner.
func ownerOf(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }

// restrictToUser sets the folder's mode, and verifies that only this process's user can enter it.
func restrictToUser(folder string) error {
	if err := os.Chmod(folder, 0o700); err != nil {
		return err
	}
	info, err := os.Lstat(folder)
	if err != nil {
		return err
	}
	isPrivate := ownerOf(info) == os.Geteuid() && info.Mode().Perm() == 0o700
	if !isPrivate {
		return fmt.Errorf("%s is accessible to other users (owner %d, mode %s); remove it, or use a file system with Unix permissions", folder, ownerOf(info), info.Mode())
	}
	return nil
}
