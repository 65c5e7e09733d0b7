package privateredis

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"sync"
	"syscall"
	"time"

	"github.com/evtlog/evtlog/internal/devredis"
)

const (
	logName = "redis.log"
	// timeout limits a command to the server, and its shutdown.
	timeout = 10 * time.Second
)

var tooOld = regexp.MustCompile(` v=([0-6]\.|7\.0\.[0-4] )`)

// findProgram returns the path of redis-server, or "" if none is installed that evtlog supports.
func findProgram(ctx context.Context) (string, error) {
	path, err := devredis.Find()
	if path == "" {
		return "", err
	}
	version, err := exec.CommandContext(ctx, path, "--version").Output()
	if err != nil {
		return "", fmt.Errorf("%s --version: %w", path, err)
	}
	if tooOld.Match(version) {
		return "", nil
	}
	return filepath.Abs(path)
}

// send returns the first line of the reply to a command, or "" if the server hangs up or is absent.
func send(socket, command string) (reply string, timedOut bool) {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return "", false
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(timeout))
	_, _ = io.WriteString(conn, command+"\r\n")
	reply, err = bufio.NewReader(conn).ReadString('\n')
	return reply, os.IsTimeout(err)
}

// stopOrphan ends a server that has outlived a killed parent, as it does on systems other than
// Linux. The server hangs up when it exits.
func stopOrphan(socket string) error {
	if reply, timedOut := send(socket, "SHUTDOWN"); reply != "" || timedOut {
		return fmt.Errorf("an earlier server at %s does not shut down (%q); end its process", socket, reply)
	}
	return os.RemoveAll(socket)
}

// startProcess starts the server. Once it has replied, it is started again whenever it ends.
func (r *Redis) startProcess(ctx context.Context, dir, socket string, log *slog.Logger) error {
	running, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var loop sync.WaitGroup
	r.stop = func() { cancel(); loop.Wait() }
	starting, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	loop.Go(func() {
		for running.Err() == nil {
			err := r.run(running, dir)
			if starting.Err() != nil && running.Err() == nil {
				log.Error("restarting the private Redis", "err", err)
			}
			fail(err)
			pause(running, time.Second)
		}
	})
	for ; starting.Err() == nil; pause(starting, 10*time.Millisecond) {
		if reply, _ := send(socket, "PING"); reply == "+PONG\r\n" {
			return nil
		}
	}
	return context.Cause(starting)
}

// run runs the server until it or ctx ends. The error is never nil.
func (r *Redis) run(ctx context.Context, dir string) error {
	cmd := exec.CommandContext(ctx, r.Program, "--port", "0", "--unixsocket", socketName, "--unixsocketperm", "600",
		"--appendonly", "yes", "--appendfsync", "always", "--save", "", "--logfile", logName, "--loglevel", "warning")
	cmd.Dir, cmd.SysProcAttr, cmd.WaitDelay = dir, devredis.DiesWithParent(), timeout
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	if err := cmd.Run(); cmd.ProcessState == nil {
		return err
	}
	return fmt.Errorf("%s ended with %s; see %s", r.Program, cmd.ProcessState, filepath.Join(dir, logName))
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
