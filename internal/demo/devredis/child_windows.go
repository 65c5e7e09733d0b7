package devredis

import "syscall"

// DiesWithParent returns nil, because only Linux can kill a child when its parent exits.
func DiesWithParent() *syscall.SysProcAttr { return nil }

// OwnProcessGroup returns attributes that keep Ctrl-C from reaching a child. The caller must stop the child.
func OwnProcessGroup() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{CreationFlags: syscall.CREATE_NEW_PROCESS_GROUP}
}
