// Package busyfile waits for a file that is in use. Windows cannot replace or remove a file while a
// reader, such as an SQL query or a virus scanner, has it open.
package busyfile

import (
	"errors"
	"fmt"
	"runtime"
	"syscall"
	"time"
)

const (
	attempts = 100
	pause    = 20 * time.Millisecond
)

// These are error numbers of Windows, which reports an open file with either one.
const (
	accessDenied     = syscall.Errno(5)
	sharingViolation = syscall.Errno(32)
)

// Retry calls operation, and repeats it for about two seconds while its file is in use. On systems
// other than Windows, it calls operation once.
//
// Do not retry the replacement of a file to which another process could write in the meantime.
func Retry(operation func() error) error {
	var err error
	for range attempts {
		err = operation()
		if !isBusy(err) {
			return err
		}
		time.Sleep(pause)
	}
	return fmt.Errorf("another program probably has the file open: %w; close that program or check the file's permissions, and try again", err)
}

func isBusy(err error) bool {
	return runtime.GOOS == "windows" && (errors.Is(err, accessDenied) || errors.Is(err, sharingViolation))
}
