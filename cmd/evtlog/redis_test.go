package main

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
)

func TestServeReadsANewPasswordOnHangup(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	path := filepath.Join(t.TempDir(), "serve.yaml")
	rotate := func(password string) {
		srv.Do("ACL", "SETUSER", "app", "on", "resetpass", ">"+password, "~*", "&*", "+@all")
		srv.Do("CLIENT", "KILL", "USER", "app")
		config := `{redis: {url: "redis://app:` + password + "@" + srv.Addr + `"}, streams: [{name: q/s}], health: {listen: "off"}}`
		if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	rotate("old")
	cmd, _, out := program(t, io.Discard, "serve", "--config", path, "--listen", "127.0.0.1:0")
	line, err := out.ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	rotate("new")
	_ = cmd.Process.Signal(syscall.SIGHUP)
	resp, err := http.Post(strings.Fields(line)[1]+"/q/s", "application/json", strings.NewReader("{}"))
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusNoContent {
		t.Errorf("POST: %s", resp.Status)
	}
	_ = cmd.Process.Signal(syscall.SIGTERM)
	if err := cmd.Wait(); err != nil {
		t.Errorf("it ended with %v", err)
	}
}

func TestCommandsWorkAboveTheMemoryLimit(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	cli(t, "{}\n", "append", "q/s", "--redis", srv.URL())
	srv.Do("XGROUP", "CREATE", "emq:{q}:stream:s", "g", "0")
	srv.Do("CONFIG", "SET", "maxmemory", "1")
	for _, line := range []string{"dead ls q/s", "replay q/s", "stream ls", "group ls q/s", "group pause q/s g", "group resume q/s g"} {
		if code, _, stderr := cli(t, "", append(strings.Fields(line), "--redis", srv.URL())...); code != exitOK {
			t.Errorf("%s: exit %d: %s", line, code, stderr)
		}
	}
}
