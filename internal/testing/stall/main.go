//go:build unix

// Stall runs a program and freezes it at random, as a busy machine would. A test that races a
// real timer fails here, and not once a month in CI. scripts/test.sh --stall runs each test binary so:
//
//	go test -exec stall ./...
//
// A stall freezes the program alone, so that time passes on its servers, or together with all processes
// that it has started. The exit code is that of the program.
package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

const (
	// longestStall is the most that a test has to bear.
	longestStall = time.Second
	// longestRun is the most time between two stalls.
	longestRun = 3 * time.Second
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: stall PROGRAM [ARGUMENT...]")
		os.Exit(2)
	}
	cmd := exec.Command(os.Args[1], os.Args[2:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	err := run(cmd)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		os.Exit(exit.ExitCode())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "stall:", err)
		os.Exit(1)
	}
}

// run starts cmd, and stalls it until it ends.
func run(cmd *exec.Cmd) error {
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	// The first stall comes early, so that it also hits a short run.
	next := rand.N(longestRun / 10)
	for {
		select {
		case err := <-ended:
			return err
		case <-time.After(next):
		}
		if err := stall(cmd.Process.Pid, rand.IntN(2) == 0, rand.N(longestStall)); err != nil {
			return errors.Join(err, cmd.Process.Kill())
		}
		next = rand.N(longestRun)
	}
}

// stall freezes a process for the duration d.
func stall(pid int, withDescendants bool, d time.Duration) error {
	_ = syscall.Kill(pid, syscall.SIGSTOP) // it may have ended
	defer func() { _ = syscall.Kill(pid, syscall.SIGCONT) }()
	var others []int
	if withDescendants {
		table, err := exec.Command("ps", "-A", "-o", "pid=,ppid=,stat=").Output()
		if err != nil {
			return fmt.Errorf("list the processes with ps: %w", err)
		}
		others = runningDescendants(string(table), pid)
	}
	signalAll(others, syscall.SIGSTOP)
	time.Sleep(d)
	signalAll(others, syscall.SIGCONT)
	return nil
}

func signalAll(pids []int, signal syscall.Signal) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, signal) // it may have ended
	}
}

// runningDescendants returns the processes below root. Each line of table has a process, its parent
// and its state. It omits a stopped process: the test has frozen it, and it has to stay frozen.
func runningDescendants(table string, root int) (running []int) {
	for line := range strings.Lines(table) {
		var pid, parent int
		var state string
		if _, err := fmt.Sscan(line, &pid, &parent, &state); err != nil {
			continue
		}
		if parent != root {
			continue
		}
		if !strings.HasPrefix(state, "T") {
			running = append(running, pid)
		}
		running = append(running, runningDescendants(table, pid)...)
	}
	return running
}
