package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestSocketWithALongPathNeedsNoTemporaryFile(t *testing.T) {
	parent := t.TempDir()
	t.Setenv("TMPDIR", filepath.Join(parent, "missing"))
	for _, owner := range []string{"program", "server"} {
		dir := filepath.Join(parent, owner+strings.Repeat("d", 100))
		startOwner(t, owner, dir, "shop/other", t.Output())
		wantExit(t, exitOK, "EVT", "0", "append", "shop/orders", "--data", dir)
		wantNumbers(t, 1, "--data", dir)
		wantExit(t, exitOK, "1 record,", "", "backup", "--data", dir, "--to", filepath.Join(parent, owner))
	}
}

func TestAnotherUserCannotUseTheSocket(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	folder := filepath.Join(dir, "server")
	noError(t, os.Mkdir(folder, 0o777))
	for _, path := range []string{filepath.Dir(dir), dir, folder} {
		noError(t, os.Chmod(path, 0o777))
	}
	openOrders(t, startProgram(t, dir, ""))
	noError(t, os.Chmod(filepath.Join(folder, "server.sock"), 0o777)) // as with umask 0
	info, err := os.Stat(folder)
	noError(t, err)
	if info.Mode().Perm() != 0o700 {
		t.Errorf("the socket's folder has the mode %s", info.Mode())
	}
	if os.Geteuid() != 0 {
		return // only root can run a command as another user
	}

	// The other user cannot enter the folder of the test binary.
	cmd := exec.CommandContext(wait.Context(t), "/proc/self/exe", "append", "shop/orders", "--data", dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	cmd.Stdin = strings.NewReader("0")
	out, err := cmd.CombinedOutput()
	if !strings.Contains(string(out), "as the owner of") {
		t.Errorf("the command ended with %v: %s", err, out)
	}
	wantNumbers(t, 0, "--data", dir)
}

func TestSocketFolderMustNotBeALink(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	noError(t, os.Symlink(t.TempDir(), filepath.Join(dir, "server")))
	startProgram(t, dir, "")
	if datadir.Dir(dir).ProbeServer() == nil {
		t.Error("the socket was created outside the directory")
	}
}
