package filestore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

var _ = addChild("without-links", createWithoutHardLinks)

// denyHardLinks makes os.Link fail in the calling goroutine, as it does on FAT and exFAT.
func denyHardLinks() error {
	runtime.LockOSThread()
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // loads the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_LINKAT, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	_, _, errno := unix.Syscall(unix.SYS_PRCTL, unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return errno
	}
	return nil
}

func createWithoutHardLinks(path string) error {
	if err := denyHardLinks(); err != nil {
		return err
	}
	store, err := Open(path)
	if err != nil {
		return err
	}
	if err := os.Link(path, path+".link"); !errors.Is(err, unix.EPERM) {
		return fmt.Errorf("hard links are not denied: %w", err)
	}
	return store.Close()
}

func TestFileIsCreatedWithoutHardLinks(t *testing.T) {
	t.Parallel()
	if out, err := startChild("without-links", filepath.Join(t.TempDir(), "archive.db")).Output(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}
