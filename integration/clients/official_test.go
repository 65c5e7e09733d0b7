//go:build tooltests

package clients

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// serveProcess is an "evtlog serve" process that a test can restart at the same address.
type serveProcess struct {
	t *testing.T
	program
	address, line string
	// redis is a URL, or "" for the in-process Redis.
	redis string
	cmd   *exec.Cmd
}

func startServer(t *testing.T, p program, redis, config string) *serveProcess {
	t.Helper()
	s := &serveProcess{t: t, program: p, address: redistest.FreeAddr(t), redis: redis}
	dir := t.TempDir()
	config = fmt.Sprintf(`{data: %q, http: {listen: %q}, health: {listen: "off"}, %s}`, dir+"/events", s.address, config)
	if err := os.WriteFile(dir+"/serve.yaml", []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	s.line = "serve --config " + dir + "/serve.yaml"
	t.Cleanup(s.kill)
	s.start()
	return s
}

func (s *serveProcess) url() string { return "http://" + s.address }

func (s *serveProcess) start() {
	s.t.Helper()
	s.cmd = s.command(s.line, "")
	s.cmd.Env = []string{"HOME=" + s.dir, "EVTLOG_REDIS_URL=" + s.redis}
	s.cmd.Stderr = s.t.Output()
	if err := s.cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
	wait.For(s.t, "serve replies", func() bool {
		reply, err := http.Head(s.url() + "/openapi.yaml")
		return err == nil && reply.Body.Close() == nil
	})
}

func (s *serveProcess) kill() {
	if s.cmd.Process != nil {
		_ = s.cmd.Process.Kill()
		_ = s.cmd.Wait()
	}
}

// TestOfficialClientReadsEachEventOnce runs the snippet for writers, and then testdata/official.js.
func TestOfficialClientReadsEachEventOnce(t *testing.T) {
	t.Parallel()
	installNodeModules(t)
	p := buildProgram(t)
	script, err := os.ReadFile("testdata/official.js")
	if err != nil {
		t.Fatal(err)
	}
	for name, redis := range map[string]string{"in-process Redis": "", "external Redis": p.redis.URL()} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startServer(t, p, redis, `streams: [{name: "shop/*"}]`)
			s.runScript(snippet(t, "Append from Node.js", s.url()) + "\n" + string(script))
		})
	}
}

// runScript runs a JavaScript module to its end. The module prints "kill" to have the server
// restarted, and reads one line once the old process has ended.
func (s *serveProcess) runScript(code string) {
	s.t.Helper()
	var problems bytes.Buffer
	node := exec.CommandContext(s.t.Context(), "node", "--input-type=module", "-e", code)
	node.Stderr = &problems
	in, inErr := node.StdinPipe()
	out, outErr := node.StdoutPipe()
	if inErr != nil || outErr != nil {
		s.t.Fatal(inErr, outErr)
	}
	if err := node.Start(); err != nil {
		s.t.Fatal(err)
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if lines.Text() == "kill" {
			s.kill()
			_, _ = io.WriteString(in, "ended\n")
			s.start()
		}
	}
	if err := node.Wait(); err != nil {
		s.t.Fatalf("node: %v\n%s", err, &problems)
	}
}
