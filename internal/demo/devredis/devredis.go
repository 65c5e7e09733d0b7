// Package devredis finds a Redis for the demo and the tests: one that is
// given, a private redis-server, or the stand-in.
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

// The kinds of a [Server].
const (
	// Given is a server that the caller has named.
	Given = "url"
	// Private is a redis-server that Start has started.
	Private = "server"
	// InProcess is the stand-in, in this process. It is also a value of EVTLOG_REDIS_SERVER.
	InProcess = "in-process"
)

// Server is a Redis to use until Stop.
type Server struct {
	// Kind is Given, Private or InProcess.
	Kind string
	URL  string
	// Stop ends the server, unless it is a given one.
	Stop func()
}

// Meaning says in words what the choice means for durability.
func (s Server) Meaning() string {
	switch s.Kind {
	case Given:
		return "the server you named; as durable as it is configured"
	case Private:
		return "a redis-server of its own without persistence; live records last as long as it runs"
	}
	return "the in-process Redis, because no redis-server is installed; nothing live survives the process"
}

// binaryVariable is the environment variable that chooses the server's program.
const binaryVariable = "EVTLOG_REDIS_SERVER"

// Binary returns the name or path of the server's program, for exec.Command: the value of
// EVTLOG_REDIS_SERVER, such as "valkey-server", or else "redis-server". Tests, examples, the
// storm and the benchmarks all start this program.
func Binary() string { return cmp.Or(os.Getenv(binaryVariable), "redis-server") }

// Find returns the path of Binary, or "" if it is not installed. That is an error only if
// EVTLOG_REDIS_SERVER names it. The value "in-process" gives "".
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

// Start picks a Redis: the given URL unless it is empty, else Binary with its files in dir,
// else the stand-in. If EVTLOG_REDIS_SERVER names a missing program, Start fails.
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
	cmd.SysProcAttr = DiesWithParent()
	if err := cmd.Start(); err != nil {
		return Server{}, fmt.Errorf("start %s: %w", path, err)
	}
	s := Server{Kind: Private, URL: "unix://" + socket, Stop: func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}}
	if err := awaitSocket(ctx, socket); err != nil {
		s.Stop()
		log, _ := os.ReadFile(filepath.Join(dir, "redis.log"))
		return Server{}, fmt.Errorf("redis-server did not come up: %w: %s", err, log)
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
