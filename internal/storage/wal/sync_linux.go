package wal

import (
	"errors"
	"os"
	"syscall"
)

// syncData makes a file's content and size durable. Unlike fsync, fdatasync does not wait for the file
// system's journal to store the time of the change.
func syncData(file *os.File) error {
	for {
		if err := syscall.Fdatasync(int(file.Fd())); !errors.Is(err, syscall.EINTR) {
			return err
		}
	}
}
