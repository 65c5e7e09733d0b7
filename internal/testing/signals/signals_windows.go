package signals

import (
	"errors"
	"os"
	"syscall"
)

// Stop and Continue are placeholders, which [os.Process.Signal] rejects.
const (
	Stop     = syscall.Signal(-1)
	Continue = syscall.Signal(-2)
)

// SendToGroup returns [errors.ErrUnsupported].
func SendToGroup(*os.Process, syscall.Signal) error { return errors.ErrUnsupported }
