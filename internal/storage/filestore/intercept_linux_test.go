package filestore

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

type callKind string

const (
	callWrite    callKind = "write"
	callSync     callKind = "sync"
	callTruncate callKind = "truncate"
	callRemove   callKind = "remove"
)

// A diskCall is a system call that changes or syncs a file or directory.
type diskCall struct {
	kind callKind
	path string
	// offset is the start of a write, or the size after a truncation.
	offset int
	data   []byte
}

var interceptedCalls = map[uint32]callKind{
	unix.SYS_PWRITE64: callWrite, unix.SYS_FSYNC: callSync, unix.SYS_FDATASYNC: callSync,
	unix.SYS_FTRUNCATE: callTruncate, unix.SYS_UNLINKAT: callRemove,
}

// An interceptor uses seccomp to hold each diskCall of the process until a hook has seen it. Tests thus
// observe what bbolt and the write-ahead log really ask of the kernel. Syncs are not executed, to save time.
// An interceptor needs Linux 5.7 but no privileges. It cannot be removed, so use it in a child process.
type interceptor struct {
	listener uintptr
	memory   *os.File

	mu   sync.Mutex
	hook func(diskCall) unix.Errno
}

func intercept() (*interceptor, error) {
	memory, err := os.Open("/proc/self/mem")
	if err != nil {
		return nil, err
	}
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}} // loads the number of the call
	for number := range interceptedCalls {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: number, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF})
	}
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW})
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return nil, err
	}
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return nil, fmt.Errorf("cannot intercept system calls: %w", errno)
	}
	i := &interceptor{listener: listener, memory: memory}
	go i.serve()
	return i, nil
}

// setHook replaces the hook, which may be nil. A hook returns 0, or the error with which the call fails. It
// sees a call twice if a signal restarts the call.
func (i *interceptor) setHook(hook func(diskCall) unix.Errno) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.hook = hook
}

// notification and response are the kernel's seccomp_notif and seccomp_notif_resp.
type (
	notification struct {
		id, _     uint64
		number, _ uint32
		_         uint64
		args      [6]uint64
	}
	response struct {
		id, _ uint64
		errno int32
		flags uint32
	}
)

func (i *interceptor) serve() {
	for {
		var n notification
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, i.listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&n)))
		if errno != 0 {
			continue // a signal has interrupted either side
		}
		r := response{id: n.id, errno: -int32(i.callHook(n))}
		if r.errno == 0 && interceptedCalls[n.number] != callSync {
			r.flags = unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE
		}
		for errno = unix.EINTR; errno == unix.EINTR; {
			_, _, errno = unix.Syscall(unix.SYS_IOCTL, i.listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&r)))
		}
	}
}

func (i *interceptor) callHook(n notification) unix.Errno {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.hook == nil {
		return 0
	}
	c := diskCall{kind: interceptedCalls[n.number]}
	c.path, _ = os.Readlink(fmt.Sprint("/proc/self/fd/", n.args[0]))
	switch c.kind {
	case callWrite:
		c.data, c.offset = i.peek(n.args[1], n.args[2]), int(n.args[3])
	case callTruncate:
		c.offset = int(n.args[1])
	case callRemove:
		path, _, _ := bytes.Cut(i.peek(n.args[1], unix.PathMax), []byte{0})
		c.path = string(path)
	}
	return i.hook(c)
}

func (i *interceptor) peek(address, size uint64) []byte {
	b := make([]byte, size)
	n, _ := i.memory.ReadAt(b, int64(address))
	return b[:n]
}
