// Package child starts and stops the child processes of the demo and the benchmarks, and passes
// their output to a callback line by line. On Linux, a child never outlives its parent.
package child

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/evtlog/evtlog/internal/demo/devredis"
)

// stopTimeout is how long [Process.AwaitStop] waits before it kills.
const stopTimeout = 15 * time.Second

// Process is a running child process.
type Process struct {
	// Ended is closed once the process has exited and its output has been read. Err is valid from
	// then on.
	Ended chan struct{}
	Err   error

	cmd *exec.Cmd
}

// Self returns the command that runs this program with other arguments.
func Self(args ...string) *exec.Cmd {
	path, err := os.Executable()
	return &exec.Cmd{Path: path, Args: append([]string{path}, args...), Err: err}
}

// Start starts cmd. onLine receives each line of its standard output, and may be nil.
func Start(cmd *exec.Cmd, onLine func(string)) (*Process, error) {
	cmd.Stderr = os.Stderr
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = devredis.DiesWithParent()
	}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("cannot start %s: %w", cmd, err)
	}
	p := &Process{cmd: cmd, Ended: make(chan struct{})}
	go func() {
		defer close(p.Ended)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			if onLine != nil {
				onLine(lines.Text())
			}
		}
		p.Err = cmd.Wait()
	}()
	return p, nil
}

// Kill sends SIGKILL and waits for the end. It does nothing if p is nil or has ended.
func (p *Process) Kill() {
	if p != nil {
		_ = p.cmd.Process.Kill()
		<-p.Ended
	}
}

// AwaitStop waits for the end of a process that the caller has asked to stop. It kills a process
// that takes more than 15 s.
func (p *Process) AwaitStop() error {
	defer time.AfterFunc(stopTimeout, p.Kill).Stop()
	<-p.Ended
	if p.Err != nil {
		return fmt.Errorf("stop %s: %w", p.cmd, p.Err)
	}
	return nil
}
