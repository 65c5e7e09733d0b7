package privateredis

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// start returns a function that sends a command to the directory's Redis.
func start(t *testing.T, d string) func(command string) string {
	t.Helper()
	r, err := Start(wait.Context(t), Config{Dir: d, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Stop() })
	return func(command string) string {
		reply, _ := send(strings.TrimPrefix(r.URL, "unix://"), command)
		return strings.TrimSpace(reply)
	}
}

func TestServerIsPrivateAndComesBack(t *testing.T) {
	t.Parallel()
	d := filepath.Join(t.TempDir(), strings.Repeat("too long ", 15))
	if err := os.MkdirAll(d, 0o755); err != nil {
		t.Fatal(err)
	}
	do := start(t, d)
	if info, err := os.Stat(d); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("the directory: %v, %v", info, err)
	}
	if port := do(`EVAL "return tonumber(redis.call('INFO'):match('tcp_port:(%d+)'))" 0`); port != ":0" {
		t.Errorf("the port is %s", port)
	}
	do("SET k v")
	do("SHUTDOWN")
	wait.For(t, "the server with its data", func() bool { return do("EXISTS k") == ":1" })
}

func TestOrphanIsReplaced(t *testing.T) {
	t.Parallel()
	d, orphan := t.TempDir(), &Redis{}
	socket, err := orphan.prepare(d)
	if err == nil {
		orphan.Program, err = findProgram(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- orphan.run(t.Context(), d) }()
	wait.For(t, "the orphan", func() bool { reply, _ := send(socket, "SET k v"); return reply == "+OK\r\n" })
	if reply := start(t, d)("EXISTS k"); reply != ":1" {
		t.Errorf("the orphan's key: %s", reply)
	}
	_ = wait.Receive(t, "the end of the orphan", ended)
}

func TestOldServerGivesWayToEmbedded(t *testing.T) {
	old := filepath.Join(t.TempDir(), "redis-server")
	if err := os.WriteFile(old, []byte("#!/bin/sh\necho Redis server v=6.0.16 sha=0\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("EVTLOG_REDIS_SERVER", old)
	do := start(t, t.TempDir())
	if reply := do("*1\r\n$4\r\nPING"); reply != "+PONG" {
		t.Fatal(reply)
	}
}
