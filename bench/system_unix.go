//go:build unix

package main

import (
	"syscall"
	"time"
)

// ownCPU returns the user and system CPU time of this process.
func ownCPU() time.Duration { return usage(syscall.RUSAGE_SELF) }

// childrenCPU returns the CPU time of all child processes that have exited and been waited for.
func childrenCPU() time.Duration { return usage(syscall.RUSAGE_CHILDREN) }

func usage(who int) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(who, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func flushPageCache() { syscall.Sync() }

// diskUsage returns the bytes that a file occupies, which excludes its holes.
func diskUsage(path string) (int64, error) {
	var stat syscall.Stat_t
	err := syscall.Stat(path, &stat)
	return stat.Blocks * 512, err
}
