package privateredis

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/evtlog/evtlog"
)

// minSpace is the free space without which the server is not started. It exceeds the largest record.
const minSpace = 2 << 20

// checkSpace returns an error if the server cannot write. A server that syncs each write exits on a
// full disk, so it is started only once there is space again. A trial also finds an exhausted quota.
func (f files) checkSpace() error {
	trial, err := os.CreateTemp(f.Dir, tempPrefix+"space-")
	if err != nil {
		return f.nameFullDisk(err)
	}
	defer os.Remove(trial.Name())
	_, err = trial.Write(make([]byte, minSpace))
	return f.nameFullDisk(errors.Join(err, trial.Close()))
}

// nameFullDisk returns an error with a constant text if err is that of a full disk, and otherwise err.
func (f files) nameFullDisk(err error) error {
	for _, full := range []syscall.Errno{syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG} {
		if errors.Is(err, full) {
			return fmt.Errorf("%w in %s (%w); free at least %d MiB on its disk", evtlog.ErrNoSpace, f.Dir, full, minSpace>>20)
		}
	}
	return err
}
