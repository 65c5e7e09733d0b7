package main

import (
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// delaySyncs calls f, and returns how many calls of fsync and fdatasync it delayed by syncDelay. It
// delays the calls of f's own goroutine, and of every process that this goroutine starts.
//
// The kernel suspends those calls and reports them to this process, as seccomp_unotify(2) describes.
// The measured programs therefore need no hook, and their other system calls are not interrupted.
func delaySyncs(f func() error) (syncs int, err error) {
	var all sync.WaitGroup
	var runErr, serveErr error
	all.Go(func() {
		// A filter cannot be removed. The thread stays locked, so that it ends with this goroutine.
		runtime.LockOSThread()
		listener, err := interceptSyncs()
		if err != nil {
			runErr = fmt.Errorf("cannot intercept syncs: %w; use Linux 5.19 or later", err)
			return
		}
		var done atomic.Bool
		all.Go(func() { syncs, serveErr = serveSyncs(listener, &done) })
		runErr = f()
		done.Store(true)
	})
	all.Wait()
	return syncs, errors.Join(runErr, serveErr)
}

// interceptSyncs installs the filter on the calling thread, and returns the descriptor that reports syncs.
func interceptSyncs() (listener uintptr, err error) {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // loads the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	// Without WAIT_KILLABLE_RECV, a signal would restart the call and its delay.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, errno
	}
	return listener, nil
}

// seccompCall and seccompReply are the kernel's seccomp_notif and seccomp_notif_resp.
type (
	seccompCall struct {
		ID uint64
		_  [72]byte
	}
	seccompReply struct {
		ID    uint64
		_     [12]byte
		Flags uint32
	}
)

// serveSyncs delays the reported calls concurrently until done is set, and then closes the listener.
func serveSyncs(listener uintptr, done *atomic.Bool) (syncs int, err error) {
	defer unix.Close(int(listener))
	var delayed sync.WaitGroup
	defer delayed.Wait()
	for !done.Load() {
		call, err := nextSync(listener)
		switch {
		case errors.Is(err, unix.ENOENT), errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return syncs, fmt.Errorf("cannot receive an intercepted sync: %w", err)
		}
		syncs++
		delayed.Go(func() { resumeLater(listener, call) })
		// Start the delay now. Otherwise it would wait for another thread while this one polls.
		runtime.Gosched()
	}
	return syncs, nil
}

// nextSync returns the next suspended call, or ENOENT if there is none within 50 ms.
func nextSync(listener uintptr) (call seccompCall, err error) {
	fds := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
	if _, err := unix.Poll(fds, 50); err != nil {
		return call, err
	}
	if fds[0].Revents&unix.POLLIN == 0 {
		return call, unix.ENOENT
	}
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&call)))
	if errno != 0 {
		return call, errno
	}
	return call, nil
}

// resumeLater lets the kernel perform the sync after syncDelay. It avoids time.Sleep, which can
// oversleep by a millisecond.
func resumeLater(listener uintptr, call seccompCall) {
	left := unix.NsecToTimespec(syncDelay.Nanoseconds())
	for {
		err := unix.Nanosleep(&left, &left)
		if !errors.Is(err, unix.EINTR) {
			break
		}
	}
	reply := seccompReply{ID: call.ID, Flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	for {
		// Any other error means that the caller was killed.
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&reply)))
		if errno != unix.EINTR {
			return
		}
	}
}
