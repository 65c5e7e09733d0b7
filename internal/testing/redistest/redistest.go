// Package redistest starts a real redis-server for a test: on a free port, with
// its own directory, killed and removed at the end. The variable EVTLOG_REDIS_SERVER
// chooses another program, such as valkey-server, or with the value "in-process" the in-process Redis.
package redistest

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/demo/devredis"
	"github.com/evtlog/evtlog/internal/testing/freeport"
	"github.com/evtlog/evtlog/internal/testing/signals"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// Server is one redis-server process. Its methods are for the test's goroutine.
type Server struct {
	// Addr is "127.0.0.1:port". It stays the same across Restart.
	Addr string
	// Dir is the working directory, where dumps and append-only files go.
	Dir string

	t       testing.TB
	program string
	args    []string
	mu      sync.Mutex
	proc    *process // nil while the server is down
}

// process is one run of the server.
type process struct {
	cmd *exec.Cmd
	// ended is closed when it is gone.
	ended chan struct{}
}

// Start starts a server with the given extra arguments, such as "--appendonly", "yes". It
// waits until the server serves. Without redis-server on PATH the test fails: a skipped test
// would look like a passed one. It also fails if the server cannot load its own snapshot at the end.
func Start(t testing.TB, args ...string) *Server {
	t.Helper()
	for _, arg := range args {
		needsFor(t, arg)
	}
	s := start(t, func(s *Server, port string) []string {
		return append([]string{
			"--port", port, "--bind", "127.0.0.1", "--dir", s.Dir,
			"--save", "", "--repl-diskless-sync-delay", "0", "--daemonize", "no", "--logfile", s.logFile(),
			"--enable-debug-command", "yes", "--user", checkUser, "on", "nopass", "+debug",
		}, args...)
	})
	t.Cleanup(s.checkSnapshot)
	return s
}

// startSentinel starts a sentinel that watches nothing yet.
func startSentinel(t testing.TB) *Server {
	t.Helper()
	Needs(t, Replication)
	return start(t, func(s *Server, port string) []string {
		file := filepath.Join(s.Dir, "sentinel.conf") // the sentinel writes what it learns there
		if err := os.WriteFile(file, []byte("port "+port+"\nbind 127.0.0.1\nlogfile "+s.logFile()+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return []string{file, "--sentinel"}
	})
}

func start(t testing.TB, args func(s *Server, port string) []string) *Server {
	t.Helper()
	program, err := serverProgram()
	if err != nil {
		t.Fatalf("redistest: %v; scripts/test.sh installs redis-server, and EVTLOG_REDIS_SERVER chooses another program", err)
	}
	dir, err := os.MkdirTemp("", "evtlog-redis-")
	if err != nil {
		t.Fatal(err)
	}
	s := &Server{Dir: dir, t: t, program: program}
	t.Cleanup(func() {
		s.Kill()
		_ = os.RemoveAll(dir)
	})
	// Between the choice of a port and its use another process can take it.
	for try := 0; ; try++ {
		s.Addr = FreeAddr(t)
		_, port, _ := net.SplitHostPort(s.Addr)
		s.args = args(s, port)
		err := s.run()
		if err == nil {
			return s
		}
		if try == 5 {
			t.Fatal(err)
		}
	}
}

// URL returns the redis:// URL of database 0.
func (s *Server) URL() string { return "redis://" + s.Addr + "/0" }

// Kill sends SIGKILL and waits for the process to be gone.
func (s *Server) Kill() { s.signal(syscall.SIGKILL) }

// Stop sends SIGTERM, so that the server saves its data as configured, and waits for the
// process to end.
func (s *Server) Stop() { s.signal(syscall.SIGTERM) }

// Pause stops the process without ending it, as a frozen machine would. It returns once all
// threads have stopped: until then the others can still reply.
func (s *Server) Pause() {
	s.t.Helper()
	wait.For(s.t, "the server to stop", func() bool {
		s.raw(signals.Stop)
		return !s.hasRunningThread()
	})
}

// haltedThread matches the status of a thread that is stopped or has ended.
var haltedThread = regexp.MustCompile(`State:\s+[TtZX]`)

// hasRunningThread is always false without /proc. macOS suspends all threads as it sends the signal.
func (s *Server) hasRunningThread() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.proc == nil {
		return false
	}
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", s.proc.cmd.Process.Pid))
	return slices.ContainsFunc(threads, func(path string) bool {
		status, err := os.ReadFile(path)
		return err == nil && !haltedThread.Match(status)
	})
}

// Resume continues a paused process.
func (s *Server) Resume() { s.raw(signals.Continue) }

// Restart starts the server again, on the same address and directory, after
// Kill or Stop.
func (s *Server) Restart() {
	s.t.Helper()
	if err := s.run(); err != nil {
		s.t.Fatal(err)
	}
}

// Running reports whether the process was started and neither killed nor stopped since.
func (s *Server) Running() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.proc != nil
}

// Do sends one command on a new connection, without using the library under test. It returns the
// text of a bulk string, or the first line of any other reply, such as "*3" for an array of three
// elements.
func (s *Server) Do(words ...string) string {
	s.t.Helper()
	needsFor(s.t, strings.Join(words, " "))
	reply, _, err := s.send(words)
	if err != nil {
		s.t.Fatal(err)
	}
	return reply
}

// List is like Do, but returns the elements of an array. A nested array is represented by its first
// line.
func (s *Server) List(words ...string) []string {
	s.t.Helper()
	needsFor(s.t, strings.Join(words, " "))
	_, list, err := s.send(words)
	if err != nil {
		s.t.Fatal(err)
	}
	return list
}

// Calls returns how often each command has run since the start or CONFIG RESETSTAT, also inside
// scripts. The names are those of INFO commandstats: "get", "xinfo|groups".
func (s *Server) Calls() map[string]int {
	s.t.Helper()
	calls := map[string]int{}
	for _, m := range commandStat.FindAllStringSubmatch(s.Do("INFO", "commandstats"), -1) {
		calls[m[1]], _ = strconv.Atoi(m[2])
	}
	return calls
}

var commandStat = regexp.MustCompile(`cmdstat_([^:]+):calls=(\d+)`)

// send runs commands on a new connection, and returns the reply to the last one.
func (s *Server) send(commands ...[]string) (reply string, list []string, err error) {
	conn, err := net.DialTimeout("tcp", s.Addr, wait.Timeout)
	if err != nil {
		return "", nil, fmt.Errorf("redistest: %w", err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(wait.Timeout))
	replies := bufio.NewReader(conn)
	for _, words := range commands {
		var b strings.Builder
		fmt.Fprintf(&b, "*%d\r\n", len(words))
		for _, w := range words {
			fmt.Fprintf(&b, "$%d\r\n%s\r\n", len(w), w)
		}
		_, err = io.WriteString(conn, b.String())
		if err == nil {
			reply, list, err = readReply(replies)
		}
		if err != nil {
			return "", nil, fmt.Errorf("redistest: %s at %s: %w", words[0], s.Addr, err)
		}
	}
	return reply, list, nil
}

func readReply(r *bufio.Reader) (reply string, list []string, err error) {
	line, err := r.ReadString('\n')
	if err != nil {
		return "", nil, err
	}
	line = strings.TrimRight(line, "\r\n")
	n, _ := strconv.Atoi(line[1:])
	switch {
	case line[0] == '$' && n >= 0:
		body := make([]byte, n+len("\r\n"))
		_, err = io.ReadFull(r, body)
		return string(body[:n]), nil, err
	case line[0] == '*':
		for range n {
			element, _, err := readReply(r)
			if err != nil {
				return "", nil, err
			}
			list = append(list, element)
		}
		return line, list, nil
	}
	return line, nil, nil
}

func (s *Server) logFile() string { return filepath.Join(s.Dir, "redis.log") }

// run starts the process, and waits until its log says that it is ready. It does not
// connect: another process could have taken the port, and would reply too.
func (s *Server) run() error {
	_ = os.Remove(s.logFile())
	cmd := exec.Command(s.program, s.args...)
	cmd.SysProcAttr = devredis.DiesWithParent()
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("redistest: %w", err)
	}
	p := &process{cmd: cmd, ended: make(chan struct{})}
	go func() {
		defer close(p.ended)
		_ = cmd.Wait()
	}()
	s.mu.Lock()
	s.proc = p
	s.mu.Unlock()
	var err error
	wait.For(s.t, "the server on "+s.Addr, func() bool {
		log, _ := os.ReadFile(s.logFile())
		select {
		case <-p.ended:
			err = fmt.Errorf("redistest: the server on %s ended: %s", s.Addr, log)
			return true
		default:
			return strings.Contains(string(log), "Ready to accept connections") || strings.Contains(string(log), "Sentinel ID is")
		}
	})
	return err
}

func (s *Server) signal(sig syscall.Signal) {
	s.mu.Lock()
	p := s.proc
	s.proc = nil
	s.mu.Unlock()
	if p == nil {
		return
	}
	_ = p.cmd.Process.Signal(signals.Continue)
	_ = p.cmd.Process.Signal(sig)
	<-p.ended
}

func (s *Server) raw(sig syscall.Signal) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.proc != nil {
		_ = s.proc.cmd.Process.Signal(sig)
	}
}

// SocketDir is like t.TempDir, but its path leaves room for a Unix socket. macOS limits a socket's
// path to 103 bytes, of which its temporary directory takes 49.
func SocketDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// FreeAddr returns a loopback address that is free at the moment.
func FreeAddr(t testing.TB) string {
	t.Helper()
	addr, err := freeport.Address()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}
