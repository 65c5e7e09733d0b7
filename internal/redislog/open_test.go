package redislog

import (
	"context"
	"errors"
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redisconn"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/keyspace"
)

func TestOpenClaimsTheFence(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	c := openAt(t, Config{URL: srv.URL()})
	if got := srv.Do("GET", keyspace.VersionKey); got != keyspace.VersionValue {
		t.Fatalf("the fence key is %q", got)
	}
	openAt(t, Config{URL: srv.URL()})
	if c.Addr() != srv.Addr {
		t.Fatalf("Addr is %q", c.Addr())
	}
}

func TestOpenRejectsAForeignFormat(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	srv.Do("SET", keyspace.VersionKey, "bullmq:5")
	_, err := Open(t.Context(), Config{URL: srv.URL()})
	var fence *FenceError
	if !errors.Is(err, evtlog.ErrForeignFormat) || !errors.As(err, &fence) || fence.Value != "bullmq:5" || !strings.Contains(err.Error(), srv.Addr) {
		t.Fatalf("got %v", err)
	}
	if got := srv.Do("GET", keyspace.VersionKey); got != "bullmq:5" {
		t.Fatalf("the fence key became %q", got)
	}
}

func TestOpenFenceOfAnotherType(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	srv.Do("SADD", keyspace.VersionKey, "x")
	if _, err := Open(t.Context(), Config{URL: srv.URL()}); !errors.Is(err, evtlog.ErrWrongType) {
		t.Fatalf("got %v", err)
	}
}

func TestOpenPasswords(t *testing.T) {
	t.Parallel()
	const secret = "p@ss/word?"
	srv := redistest.Start(t, "--requirepass", secret)
	for name, c := range map[string]struct{ url string }{
		"none":       {"redis://" + srv.Addr},
		"wrong":      {"redis://:wr0ng-secret@" + srv.Addr},
		"wrong user": {"redis://who:wr0ng-secret@" + srv.Addr},
	} {
		_, err := Open(t.Context(), Config{URL: c.url})
		if !errors.Is(err, evtlog.ErrDenied) || Classify(err) != Terminal || !strings.Contains(err.Error(), srv.Addr) {
			t.Errorf("%s: got %v", name, err)
		}
		if strings.Contains(err.Error(), "wr0ng-secret") {
			t.Errorf("%s: the error tells the password: %v", name, err)
		}
	}
	c := openAt(t, Config{URL: "redis://:p%40ss%2Fword%3F@" + srv.Addr + "/3"})
	if _, err := c.Publish(t.Context(), "cm", nil); err != nil {
		t.Fatal(err)
	}
}

func TestOpenACLUser(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	srv.Do("ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all", "-info", "-config", "-xtrim")
	c := openAt(t, Config{URL: "redis://app:secret@" + srv.Addr})
	if list, err := c.Servers(t.Context()); err != nil || len(list) != 1 || list[0].Version != "" || len(list[0].Warnings) == 0 {
		t.Fatalf("a server that may not be asked: %+v, %v", list, err)
	}
	l := c.Log(feed(t))
	fill(t, l, 1, 1)
	_, err := l.TrimThrough(t.Context(), at(1), evtid.ID{})
	if !errors.Is(err, evtlog.ErrDenied) || strings.Contains(err.Error(), "secret") {
		t.Fatalf("got %v", err)
	}
}

// TestOpenSelectsTheDatabase also for connections of their own.
func TestOpenSelectsTheDatabase(t *testing.T) {
	t.Parallel()
	redistest.Needs(t, redistest.Administration)
	srv := redistest.Start(t)
	l := openAt(t, Config{URL: "redis://" + srv.Addr + "/5"}).Log(feed(t))
	fill(t, l, 1, 1)
	p := dialPlain(t, srv.Addr)
	if got := p.do("EXISTS", l.stream.Key()); got != "0" {
		t.Fatalf("database 0 has the stream: %s", got)
	}
	p.do("SELECT", "5")
	if got := p.do("EXISTS", l.stream.Key()); got != "1" {
		t.Fatalf("database 5 has it not: %s", got)
	}
	if _, err := Open(t.Context(), Config{URL: "redis://" + srv.Addr + "/99"}); !errors.Is(err, evtlog.ErrServer) || Classify(err) != Terminal {
		t.Fatalf("a database that is not there: %v", err)
	}
}

func TestOpenUnixSocket(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "r.sock")
	redistest.Start(t, "--unixsocket", path)
	c := openAt(t, Config{URL: "unix://" + path + "?db=2"})
	fill(t, c.Log(feed(t)), 1, 3)
	if c.Addr() != path {
		t.Fatalf("Addr is %q", c.Addr())
	}
}

func TestOpenAbsentServer(t *testing.T) {
	t.Parallel()
	addr := redistest.FreeAddr(t)
	_, err := Open(t.Context(), Config{URL: "redis://:s3cret@" + addr})
	if !isConnError(err) || Classify(err) != Transient || !strings.Contains(err.Error(), addr) || strings.Contains(err.Error(), "s3cret") {
		t.Fatalf("got %v", err)
	}
}

// TestOpenEndsWithItsContext: a peer that accepts and never replies.
func TestOpenEndsWithItsContext(t *testing.T) {
	t.Parallel()
	addr := fakeServer(t, func([]string) string { return "" })
	_, err := Open(within(t, 100*time.Millisecond), Config{URL: "redis://" + addr})
	if !isConnError(err) || !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("got %v", err)
	}
	ctx, cancel := context.WithCancelCause(t.Context())
	reason := errors.New("no longer wanted")
	later(t, 50*time.Millisecond, func() { cancel(reason) })
	if _, err := Open(ctx, Config{URL: "redis://" + addr}); !isConnError(err) || !errors.Is(err, reason) && !errors.Is(err, context.Canceled) {
		t.Fatalf("cancelled: %v", err)
	}
}

func TestOpenVersionGate(t *testing.T) {
	t.Parallel()
	for version, ok := range map[string]bool{"6.0.16": false, "6.2.14": false, "7.0.4": false, "7.0.5": true, "8.8.0": true, "": true} {
		addr := fakeServer(t, admitting(version, func([]string) string { return "+OK\r\n" }))
		c, err := Open(t.Context(), Config{URL: "redis://" + addr})
		if ok != (err == nil) {
			t.Fatalf("%q: %v", version, err)
		}
		var bad *VersionError
		if !ok && (!errors.As(err, &bad) || bad.Version != version || bad.Reason == "" || !strings.Contains(err.Error(), addr)) {
			t.Fatalf("%q: %v", version, err)
		}
		if ok {
			_ = c.Close()
		}
	}
}

// TestOpenScrubsTheServersWords: old servers repeat what they do not know.
func TestOpenScrubsTheServersWords(t *testing.T) {
	t.Parallel()
	addr := fakeServer(t, func(words []string) string {
		return "-ERR unknown command `" + words[0] + "`, with args beginning with: `" + words[len(words)-1] + "`, \r\n"
	})
	_, err := Open(t.Context(), Config{URL: "redis://u:s3cret@" + addr})
	if err == nil || strings.Contains(err.Error(), "s3cret") || !strings.Contains(err.Error(), "***") {
		t.Fatalf("got %v", err)
	}
}

func TestLoadingServer(t *testing.T) {
	t.Parallel()
	addr := fakeServer(t, func([]string) string { return "-LOADING Redis is loading the dataset in memory\r\n" })
	_, err := Open(t.Context(), Config{URL: "redis://" + addr})
	if Classify(err) != Transient || !errors.Is(err, evtlog.ErrUnavailable) {
		t.Fatalf("got %v", err)
	}
}

func TestClosedClient(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	if err := l.c.Close(); err != nil {
		t.Fatal(err)
	}
	if err := l.c.Close(); err != nil {
		t.Fatal("closing twice:", err)
	}
	_, errDo := l.Last(t.Context())
	_, errDial := l.NewWriter(t.Context())
	for _, err := range []error{errDo, errDial} {
		if !isConnError(err) || !errors.Is(err, net.ErrClosed) {
			t.Fatalf("got %v", err)
		}
	}
}

// TestRoles: every connection says what it is for.
func TestRoles(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	c := openAt(t, Config{URL: srv.URL(), ClientName: "my app"})
	l := c.Log(feed(t))
	writerOf(t, l)
	readerOf(t, l, "notify", "n1")
	s, err := c.Subscribe(t.Context(), "cm")
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	list := srv.Do("CLIENT", "LIST")
	for _, name := range []string{"my_app:commands", "my_app:writer:cm/feed", "my_app:reader:cm/feed:notify/n1", "my_app:feed:cm"} {
		if !strings.Contains(list, " name="+name+" ") {
			t.Errorf("no connection is called %s:\n%s", name, list)
		}
	}
}

// TestZeroStream has no keys of its own.
func TestZeroStream(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	zero := l.c.Log(keyspace.StreamName(""))
	_, errLast := zero.Last(t.Context())
	_, errWriter := zero.NewWriter(t.Context())
	_, errReader := zero.NewGroupReader(t.Context(), "g", "c")
	_, errWatermark := zero.PublishedWatermark(t.Context())
	for i, err := range []error{errLast, errWriter, errReader, errWatermark} {
		if Classify(err) != Caller {
			t.Errorf("%d: %v", i, err)
		}
	}
}

// TestReplyOfAnotherKindDropsTheConnection: the next reply on it could be that
// of another command.
func TestReplyOfAnotherKindDropsTheConnection(t *testing.T) {
	t.Parallel()
	addr := fakeServer(t, admitting("7.0.15", func([]string) string { return "+OK\r\n" }))
	l := openAt(t, Config{URL: "redis://" + addr}).Log(feed(t))
	conn := pooled(t, l)
	if _, err := l.TrimThrough(t.Context(), at(1), evtid.ID{}); !isConnError(err) || !strings.Contains(err.Error(), "protocol error") {
		t.Fatalf("got %v", err)
	}
	if conn.Err() == nil {
		t.Fatal("the connection is kept")
	}
}

// Masking a word of the server's fixed text would reveal that the word is the password.
func TestARejectedLoginKeepsTheServersText(t *testing.T) {
	t.Parallel()
	redistest.Needs(t, redistest.Users)
	srv := redistest.Start(t)
	_, err := Open(t.Context(), Config{URL: "redis://app:password@" + srv.Addr})
	if err == nil || !strings.Contains(err.Error(), "invalid username-password pair") {
		t.Errorf("got %v", err)
	}
}

func TestClassifyOwnErrors(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		err  error
		want redisconn.Class
	}{
		{nil, 0},
		{io.EOF, Transient},
		{context.Canceled, Transient},
		{evtlog.ErrUnavailable, Transient},
		{&ConnError{Err: io.EOF}, Transient},
		{&ConnError{Err: redisconn.Rejection("", "", "READONLY x")}, Topology},
		{&evtlog.ConfigError{}, Terminal},
		{&VersionError{}, Terminal},
		{&FenceError{}, Terminal},
		{&ArgumentError{}, Caller},
		{&keyspace.NameError{}, Caller},
		{&evtlog.NonMonotonicError{}, Caller},
		{&evtlog.FieldError{}, Caller},
	} {
		if got := Classify(c.err); got != c.want {
			t.Errorf("%v: %s, want %s", c.err, got, c.want)
		}
	}
	if got := redisconn.Class(99).String(); got != "class(99)" {
		t.Errorf("an unknown class prints %q", got)
	}
}
