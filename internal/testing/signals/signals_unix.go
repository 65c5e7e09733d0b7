//go:build unix

package signals

import (
	"os"
	"syscall"
)

// Stop freezes a process, and Continue resumes it.
const (
	Stop     = syscall.SIGSTOP
	Continue = syscall.SIGCONT
)

// SendToGroup sends a signal to the process group that leader leads.
func SendToGroup(leader *os.Process, signal syscall.Signal) error {
	return syscall.Kill(-leader.Pid, signal)
}
