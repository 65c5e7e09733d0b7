package devredis

import "syscall"

// DiesWithParent returns attributes that make the kernel kill a child when this process exits. The
// child gets its own process group, so that Ctrl-C reaches only the parent, which can then stop its
// children in order.
func DiesWithParent() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
}

// OwnProcessGroup returns attributes that keep Ctrl-C from reaching a child. On Linux, the child
// also dies with this process.
func OwnProcessGroup() *syscall.SysProcAttr { return DiesWithParent() }
