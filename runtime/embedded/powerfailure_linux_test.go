//go:build tooltests

package embedded_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/evtlog/evtlog/internal/testing/wait"
)

// A disk is an ext4 file system in an image file.
type disk struct{ image, mountPoint string }

func newDisk(t *testing.T) disk {
	d := disk{image: filepath.Join(t.TempDir(), "image"), mountPoint: t.TempDir()}
	check(t, exec.CommandContext(wait.Context(t), "mkfs.ext4", "-q", "-b", "4096", d.image, "512M").Run())
	t.Cleanup(func() { _ = unix.Unmount(d.mountPoint, unix.MNT_DETACH) })
	return d
}

func (d disk) mount(t *testing.T) error {
	return exec.CommandContext(wait.Context(t), "mount", "-o", "loop", d.image, d.mountPoint).Run()
}

// losePower discards everything that has not been synced, and mounts the disk again.
func (d disk) losePower(t *testing.T) {
	t.Helper()
	const shutdown, withoutFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN and EXT4_GOING_FLAGS_NOLOGFLUSH
	root, err := os.Open(d.mountPoint)
	check(t, err)
	check(t, unix.IoctlSetPointerInt(int(root.Fd()), shutdown, withoutFlush))
	check(t, root.Close())
	check(t, unix.Unmount(d.mountPoint, 0))
	check(t, d.mount(t))
}

// Killing a process does not reveal a missing sync, because the kernel keeps the process's writes.
// The test is not parallel, because a process that another test starts could keep the disk busy.
func TestAcknowledgedRecordsSurvivePowerFailure(t *testing.T) {
	d := newDisk(t)
	if err := d.mount(t); err != nil {
		t.Logf("cannot simulate a power failure without the right to mount a loop device (%v)", err)
		return
	}
	dir := filepath.Join(d.mountPoint, "events")
	var acknowledged []string
	for _, before := range []int{1, 1200, 100, 10, 300} {
		acknowledged = append(acknowledged, appendAndKill(t, dir, before)...)
		d.losePower(t)
	}
	wantStored(t, dir, acknowledged)
}
