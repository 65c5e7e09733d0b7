// Package devredis provides a Redis for the demo and the tests. It uses the caller's URL if there
// is one, a temporary redis-server if that program is installed, and otherwise the in-process
// Redis. A server that it starts has no persistence.
package devredis

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/evtlog/evtlog/internal/redis/memredis"
)

// These are the values of [Server.Kind].
const (
	// Given is a server that the caller has named.
	Given = "url"
	// Private is a redis-server that Start has started.
	Private = "server"
	// InProcess is the in-process Redis. Setting EVTLOG_REDIS_SERVER to this value selects it.
	InProcess = "in-process"
)

// Server describes a running Redis.
type Server struct {
	// Kind is Given, Private or InProcess.
	Kind string
	URL  string
	// Stop shuts the server down. It does nothing if Kind is Given.
	Stop func()
}

// Description describes the server and its durability for the user.
func (s Server) Description() string {
	switch s.Kind {
	case Given:
		return "your own server, with its own persistence settings"
	case Private:
		return "a temporary redis-server without persistence"
	}
	return "the in-process Redis without persistence, because redis-server is not installed"
}

// binaryVariable is the environment variable that chooses the server's program.
const binaryVariable = "EVTLOG_REDIS_SERVER"

// Binary returns the server program that tests and benchmarks start: the value of
// EVTLOG_REDIS_SERVER, such as "valkey-server", or "redis-server" by default.
func Binary() string { return cmp.Or(os.Getenv(binaryVariable), "redis-server") }

// Find returns the path of [Binary], or "" if the in-process Redis should be used. A missing
// program is an error only if EVTLOG_REDIS_SERVER names it.
func Find() (string, error) {
	if Binary() == InProcess {
		return "", nil
	}
	path, err := exec.LookPath(Binary())
	switch {
	case err == nil:
		return path, nil
	case os.Getenv(binaryVariable) == "":
		return "", nil
	}
	return "", fmt.Errorf("%s: %w; install the program, or unset the variable", binaryVariable, err)
}

// Start returns the server at url, or starts a server with its files in dir if url is empty.
func Start(ctx context.Context, url, dir string) (Server, error) {
	if url != "" {
		return Server{Kind: Given, URL: url, Stop: func() {}}, nil
	}
	path, err := Find()
	if err != nil {
		return Server{}, err
	}
	if path != "" {
		return startServer(ctx, path, dir)
	}
	m, err := memredis.Start()
	if err != nil {
		return Server{}, err
	}
	return Server{Kind: InProcess, URL: m.URL(), Stop: m.Close}, nil
}

func startServer(ctx context.Context, path, dir string) (Server, error) {
	socket := filepath.Join(dir, "redis.sock")
	cmd := exec.Command(path, "--port", "0", "--unixsocket", socket, "--dir", dir, "--save", "", "--appendonly", "no",
		"--logfile", filepath.Join(dir, "redis.log"))
	cmd.SysProcAttr = OwnProcessGroup() // the demo still needs the server after Ctrl-C
	if err := cmd.Start(); err != nil {
		return Server{}, fmt.Errorf("cannot start %s: %w", path, err)
	}
	s := Server{Kind: Private, URL: "unix://" + socket, Stop: func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}}
	if err := awaitSocket(ctx, socket); err != nil {
		s.Stop()
		log, _ := os.ReadFile(filepath.Join(dir, "redis.log"))
		return Server{}, fmt.Errorf("redis-server failed to start: %w: %s", err, log)
	}
	return s, nil
}

// awaitSocket waits until the server accepts connections.
func awaitSocket(ctx context.Context, path string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	for {
		conn, err := net.Dial("unix", path)
		if err == nil {
			return conn.Close()
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(10 * time.Millisecond):
		}
	}
}
