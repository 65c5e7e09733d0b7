package main

import (
	"bufio"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// startCommand starts evtlog as a child process, and kills the process if it hangs.
func startCommand(t *testing.T, stderr io.Writer, args ...string) (cmd *exec.Cmd, in io.WriteCloser, out *bufio.Reader) {
	t.Helper()
	cmd = exec.Command(os.Args[0], args...)
	cmd.Env = append(os.Environ(), "EVTLOG_REDIS_URL=", "TMPDIR="+redistest.SocketDir(t))
	cmd.Stderr = stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	// A server has to outlive several waits of its test.
	kill := time.AfterFunc(4*wait.Timeout, func() { _ = cmd.Process.Kill() })
	t.Cleanup(func() { kill.Stop(); _ = cmd.Process.Kill() })
	return cmd, in, bufio.NewReader(stdout)
}

// brokenPipe returns a pipe whose reader has ended, as after "| head" or a closed pager.
func brokenPipe(t *testing.T) *os.File {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	_ = r.Close()
	t.Cleanup(func() { _ = w.Close() })
	return w
}

// A second Ctrl-C kills a command whose graceful shutdown hangs.
func TestSecondInterruptKills(t *testing.T) {
	t.Parallel()
	if signal.Ignored(os.Interrupt) { // as in a shell's background job; the program would inherit that
		signal.Notify(make(chan os.Signal, 1), os.Interrupt)
	}
	srv := redistest.Start(t)
	cmd, in, out := startCommand(t, io.Discard, "append", "--redis", srv.URL(), "q/s")
	if _, err := io.WriteString(in, "{\"a\":\"1\"}\n"); err != nil {
		t.Fatal(err)
	}
	if _, err := out.ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	srv.Pause()
	defer srv.Resume()
	if _, err := io.WriteString(in, "{\"a\":\"2\"}\n"); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	wait.For(t, "the end of the program", func() bool { _ = cmd.Process.Signal(os.Interrupt); return len(done) > 0 })
	<-done
	if status, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || !status.Signaled() || status.Signal() != syscall.SIGINT {
		t.Errorf("it ended with %s; the second interrupt was not obeyed", cmd.ProcessState)
	}
}

func TestNodeSurvivesClosedStderr(t *testing.T) {
	t.Parallel()
	n := newNode(t, "a")
	cmd, _, out := startCommand(t, brokenPipe(t), "archive", "serve", "--bootstrap", "--dir", n.dir, "--name", n.name, "--cluster", "c", "--listen", n.address)
	if line, err := out.ReadString('\n'); err != nil || !strings.Contains(line, "serves at") {
		t.Fatalf("%q, %v", line, err)
	}
	var nodes []statusView
	wait.For(t, "a leader", func() bool {
		decode(t, &nodes, "archive", "status", "--nodes", n.address)
		return nodes[0].Status.State == "Leader"
	})
	// Operators send SIGHUP after renewing a certificate, which must not stop the node.
	_ = cmd.Process.Signal(syscall.SIGHUP)
	decode(t, &nodes, "archive", "status", "--nodes", n.address)
	_ = cmd.Process.Signal(syscall.SIGTERM)
	if err := cmd.Wait(); err != nil {
		t.Errorf("it ended with %v", err)
	}
}

func TestServeSurvivesClosedStderr(t *testing.T) {
	t.Setenv("EVTLOG_STREAMS", "[{name: q/s}]")
	t.Setenv("EVTLOG_HEALTH_LISTEN", "off")
	cmd, _, out := startCommand(t, brokenPipe(t), "serve", "--redis", redistest.Start(t).URL(), "--listen", "127.0.0.1:0") // it warns that nothing is persisted
	if line, err := out.ReadString('\n'); err != nil || !strings.HasPrefix(line, "serving http") {
		t.Fatalf("%q, %v", line, err)
	}
	_ = cmd.Process.Signal(syscall.SIGTERM)
	if err := cmd.Wait(); err != nil {
		t.Errorf("it ended with %v", err)
	}
}

// The demo stops and verifies its records after the reader of its progress output has exited.
func TestDemoStopsCleanlyAfterClosedStderr(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd, _, out := startCommand(t, w, "demo", "-o", "json")
	_ = w.Close()
	for scan := bufio.NewScanner(r); scan.Scan() && !strings.Contains(scan.Text(), "Open"); {
	}
	_ = r.Close()
	var report map[string]any
	if err := json.NewDecoder(out).Decode(&report); err != nil || report["chain_ok"] != true || report["lost"] != 0.0 {
		t.Errorf("it reported %v, %v", report, err)
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("it ended with %v", err)
	}
	tmp := strings.TrimPrefix(cmd.Env[len(cmd.Env)-1], "TMPDIR=")
	if left, err := filepath.Glob(filepath.Join(tmp, "*")); err != nil || len(left) > 0 {
		t.Errorf("files are left: %v, %v", left, err)
	}
}

// Ctrl-C must stop the demo even during a fault that only further traffic would end.
func TestDemoEndsDuringAFault(t *testing.T) {
	t.Parallel()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	cmd, _, out := startCommand(t, w, "demo", "-o", "json")
	_ = w.Close()
	lines := bufio.NewScanner(r)
	url := ""
	for url == "" && lines.Scan() {
		_, url, _ = strings.Cut(lines.Text(), "Open ")
	}
	go func() { _, _ = io.Copy(io.Discard, r) }()
	reply, err := http.Post(strings.TrimSpace(url)+"break/4", "", nil)
	if err != nil || reply.StatusCode != http.StatusAccepted {
		t.Fatal(reply, err)
	}
	_ = reply.Body.Close()
	_ = cmd.Process.Signal(os.Interrupt)
	var report map[string]any
	if err := json.NewDecoder(out).Decode(&report); err != nil || report["lost"] != 0.0 {
		t.Errorf("it reported %v, %v", report, err)
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("it ended with %v", err)
	}
}

// A signal is the usual end of a server, so it does not explain why the last archiving failed.
func TestFailedShutdownIsNotReportedAsInterrupt(t *testing.T) {
	srv := redistest.Start(t)
	t.Setenv("EVTLOG_STREAMS", "[{name: q/s}]")
	t.Setenv("EVTLOG_HEALTH_LISTEN", "off")
	file := filepath.Join(t.TempDir(), "a.db")
	emptyArchive(t, file)
	t.Setenv("EVTLOG_ARCHIVE_FILE", file)
	cmd, _, out := startCommand(t, t.Output(), "serve", "--redis", srv.URL(), "--listen", "127.0.0.1:0")
	if _, err := out.ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	srv.Kill()
	_ = cmd.Process.Signal(syscall.SIGTERM)
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != exitUnavailable {
		t.Errorf("it ended with %v, want exit code %d", err, exitUnavailable)
	}
}
