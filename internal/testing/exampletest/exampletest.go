// Package exampletest runs an example as a process, with an empty PATH so that it can use no installed program.
package exampletest

import (
	"bufio"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/evtlog/evtlog/internal/demo/devredis"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

const asProgram = "EVTLOG_TEST_RUNS_MAIN"

// Main is the body of TestMain. It calls main in a process that [Run] or [Start] has started.
func Main(m *testing.M, main func()) {
	if os.Getenv(asProgram) == "" {
		m.Run()
	} else {
		main()
	}
}

// command returns the example's process. dir is its working and home directory, and temporary its new TMPDIR.
func command(t *testing.T, dir string, args []string) (cmd *exec.Cmd, temporary string) {
	temporary, err := os.MkdirTemp("", "example") // the path of t.TempDir can be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(temporary) })
	cmd = exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Dir, cmd.Stderr, cmd.SysProcAttr = dir, t.Output(), devredis.DiesWithParent()
	cmd.Env = append(os.Environ(), asProgram+"=1", "GORACE=halt_on_error=1", "HOME="+dir, "XDG_CACHE_HOME=", "TMPDIR="+temporary)
	cmd.Env = append(cmd.Env, "PATH=", "EVTLOG_REDIS_SERVER=")
	return cmd, temporary
}

// Run runs the example to its end, and returns its standard output. The test fails if the example
// fails or leaves a file.
func Run(t *testing.T, args ...string) string {
	t.Helper()
	dir := t.TempDir()
	cmd, temporary := command(t, dir, args)
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("the example ended with %v, and printed:\n%s", err, out)
	}
	for _, place := range []string{dir, temporary} {
		if left, err := os.ReadDir(place); err != nil || len(left) > 0 {
			t.Errorf("the example has left %v in %s, %v", left, place, err)
		}
	}
	return string(out)
}

// Server is a running example.
type Server struct {
	URL string
	// Kill sends SIGKILL, and waits for the end of the process.
	Kill func()
	t    *testing.T
}

// Start runs the example in dir, and waits until it prints "serving" and its URL.
func Start(t *testing.T, dir string, args ...string) Server {
	t.Helper()
	cmd, _ := command(t, dir, args)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	kill := sync.OnceFunc(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	t.Cleanup(kill)
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatalf("the example has not started: %v", err)
	}
	return Server{URL: strings.Fields(line)[1], Kill: kill, t: t}
}

// Do sends a request such as "GET /", and returns the reply. header has names and values. The
// status is 0 if there is no reply.
func (s Server) Do(request, body string, header ...string) (status int, reply string) {
	method, path, _ := strings.Cut(request, " ")
	req, err := http.NewRequestWithContext(wait.Context(s.t), method, s.URL+path, strings.NewReader(body))
	if err != nil {
		return 0, err.Error()
	}
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	resp, err := new(http.Client).Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}
