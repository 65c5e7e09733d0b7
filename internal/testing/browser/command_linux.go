//go:build tooltests

package browser

import (
	"os"
	"os/exec"
	"syscall"
)

// prepare makes the browser end with the test. As root, Chromium raises its own priority and
// starves the tests beside it, so it is started without that capability.
func prepare(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	probe := exec.Command("setpriv", "--bounding-set=-sys_nice", "--inh-caps=-sys_nice", "true")
	if os.Geteuid() == 0 && probe.Run() == nil {
		cmd.Path, cmd.Args = probe.Path, append(probe.Args[:3:3], cmd.Args...)
	}
}
