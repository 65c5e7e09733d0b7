package redislog

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

func TestServerWithoutTheClientCommand(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"--rename-command", "CLIENT", ""}, strings.Fields("--user default on nopass ~* &* +@all -client")} {
		l := openAt(t, Config{URL: redistest.Start(t, args...).URL()}).Log(feed(t))
		fill(t, l, 1, 3)
		createGroup(t, l, "g", Head())
		if entries, err := readerOf(t, l, "g", "m").ReadNew(9, 0); err != nil || len(entries) != 3 {
			t.Errorf("%q: %d entries, %v", args, len(entries), err)
		}
	}
}

func TestCredentialsAreReadAtEachConnect(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	path := filepath.Join(t.TempDir(), "password")
	rotate := func(password string) {
		srv.Do("ACL", "SETUSER", "app", "on", "resetpass", ">"+password, "~*", "+@all")
		if err := os.WriteFile(path, []byte(password+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for name, cfg := range map[string]Config{
		"file": {URL: "redis://app@" + srv.Addr + "?password_file=" + path},
		"hook": {URL: srv.URL(), Credentials: func(context.Context) (string, string, error) {
			text, err := os.ReadFile(path)
			return "app", strings.TrimSpace(string(text)), err
		}},
	} {
		rotate("first")
		l := openAt(t, cfg).Log(feed(t))
		for _, password := range []string{"second", "third"} {
			_ = os.Remove(path)
			if _, err := l.NewWriter(t.Context()); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("%s, without a password: %v", name, err)
			}
			rotate(password)
			writerOf(t, l)
		}
		_ = os.Truncate(path, 0)
		if _, err := l.NewWriter(t.Context()); err == nil {
			t.Errorf("%s: an empty password has logged in as the default user", name)
		}
	}
}

// Some services keep a connection open after its token has expired.
func TestExpiredLoginIsRenewed(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t, "--requirepass", "secret")
	l := openAt(t, Config{URL: "redis://:secret@" + srv.Addr}).Log(feed(t))
	if err := l.ask(t.Context(), "log out", command{"RESET"}, nil); err != nil {
		t.Fatal(err)
	}
	for _, want := range []error{evtlog.ErrDenied, nil} {
		if _, err := l.Last(t.Context()); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

func TestCertificateForAnotherName(t *testing.T) {
	t.Parallel()
	cert, key, _ := selfSigned(t)
	otherAuthority, _, _ := selfSigned(t)
	_, port, _ := net.SplitHostPort(redistest.FreeAddr(t))
	redistest.Start(t, "--tls-port", port, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-auth-clients", "no")
	for query, wantErr := range map[string]string{
		"ca=" + cert:                         "server_name",
		"server_name=127.0.0.1&ca=" + cert:   "",
		"server_name=other&ca=" + cert:       "certificate",
		"server_name=*&ca=" + cert:           "",
		"server_name=*&ca=" + otherAuthority: "unknown authority",
		"server_name=*":                      "needs an authority",
	} {
		cfg := Config{URL: "rediss://localhost:" + port + "?" + query}
		if wantErr == "" {
			openAt(t, cfg)
		} else if _, err := Open(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("%s: got %v, want %q", query, err, wantErr)
		}
	}
}

func TestVersionIsCheckedAfterAFailover(t *testing.T) {
	t.Parallel()
	good, old := redistest.Start(t).Addr, fakeServer(t, admitting("6.2.14", func([]string) string { return "*0\r\n" }))
	var target atomic.Value
	target.Store(good)
	c := openAt(t, Config{Dialer: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, target.Load().(string))
	}})
	for _, addr := range []string{old, good} {
		target.Store(addr)
		_ = c.with(t.Context(), "", "test", func(s *session) error { return s.Fail(io.EOF) })
		_, err := c.Log(feed(t)).PausedGroups(t.Context())
		var unsupported *VersionError
		if addr == old && !errors.As(err, &unsupported) || addr == good && err != nil {
			t.Errorf("old server %t: %v", addr == old, err)
		}
	}
}

func TestValkeyIsDescribedByItsOwnFields(t *testing.T) {
	t.Parallel()
	info := describe("redis_version:7.2.4\r\nvalkey_version:9.1.0\r\nserver_mode:cluster\r\n", "", nil)
	if info.Version != "Valkey 9.1.0" || info.Mode != "cluster" {
		t.Errorf("got %+v", info)
	}
}
