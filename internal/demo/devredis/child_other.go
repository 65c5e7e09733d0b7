//go:build !linux

package devredis

import "syscall"

// DiesWithParent returns nil, because only Linux can kill a child when its parent exits.
func DiesWithParent() *syscall.SysProcAttr { return nil }
