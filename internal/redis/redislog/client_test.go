package redislog

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/keyspace"
)

func TestOpenRecordsTheWireFormat(t *testing.T) {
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
	var fence *FormatError
	if !errors.Is(err, evtlog.ErrForeignFormat) || !errors.As(err, &fence) || fence.Value != "bullmq:5" || !strings.Contains(err.Error(), srv.Addr) {
		t.Fatalf("got %v", err)
	}
	if got := srv.Do("GET", keyspace.VersionKey); got != "bullmq:5" {
		t.Fatalf("the fence key became %q", got)
	}
}

func TestOpenRejectsFormatKeyOfAnotherType(t *testing.T) {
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
	path := filepath.Join(redistest.SocketDir(t), "r.sock")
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

// TestOpenMasksPasswordEchoedByServer: old servers repeat what they do not know.
func TestOpenMasksPasswordEchoedByServer(t *testing.T) {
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
	if err := l.client.Close(); err != nil {
		t.Fatal(err)
	}
	if err := l.client.Close(); err != nil {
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

// TestConnectionNamesIncludeTheirRole: every connection says what it is for.
func TestConnectionNamesIncludeTheirRole(t *testing.T) {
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

// TestEmptyStreamNameIsRejected has no keys of its own.
func TestEmptyStreamNameIsRejected(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	zero := l.client.Log(keyspace.StreamName(""))
	_, errLast := zero.Last(t.Context())
	_, errWriter := zero.NewWriter(t.Context())
	_, errReader := zero.Group("g").NewReader(t.Context(), "c")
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
		{&FormatError{}, Terminal},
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

func TestServerWithoutTheClientCommand(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"--rename-command", "CLIENT", ""}, strings.Fields("--user default on nopass ~* &* +@all -client")} {
		l := openAt(t, Config{URL: redistest.Start(t, args...).URL()}).Log(feed(t))
		fill(t, l, 1, 3)
		createGroup(t, l, "g", Oldest())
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
	if err := l.exec(t.Context(), "log out", command{"RESET"}, nil); err != nil {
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
		"server_name=*":                      "requires a CA certificate",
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
		_, err := c.Log(feed(t)).Groups().Paused(t.Context())
		var unsupported *VersionError
		if addr == old && !errors.As(err, &unsupported) || addr == good && err != nil {
			t.Errorf("old server %t: %v", addr == old, err)
		}
	}
}

func TestValkeyIsDescribedByItsOwnFields(t *testing.T) {
	t.Parallel()
	info := serverInfoOf("redis_version:7.2.4\r\nvalkey_version:9.1.0\r\nserver_mode:cluster\r\n", "", nil)
	if info.Version != "Valkey 9.1.0" || info.Mode != "cluster" {
		t.Errorf("got %+v", info)
	}
}

// selfSigned writes a certificate for 127.0.0.1 and its key, and returns the
// pool that trusts it.
func selfSigned(t *testing.T) (certFile, keyFile string, roots *x509.CertPool) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "evtlog test"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	certFile, keyFile = filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	for file, block := range map[string]*pem.Block{certFile: {Type: "CERTIFICATE", Bytes: der}, keyFile: {Type: "EC PRIVATE KEY", Bytes: keyDER}} {
		if err := os.WriteFile(file, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	roots = x509.NewCertPool()
	roots.AddCert(cert)
	return certFile, keyFile, roots
}

func TestTLS(t *testing.T) {
	t.Parallel()
	cert, key, roots := selfSigned(t)
	addr := redistest.FreeAddr(t)
	_, port, _ := net.SplitHostPort(addr)
	redistest.Start(t, "--tls-port", port, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-ca-cert-file", cert, "--tls-auth-clients", "no")

	l := openAt(t, Config{URL: "rediss://" + addr, TLS: &tls.Config{RootCAs: roots}}).Log(feed(t))
	fill(t, l, 1, 500)
	createGroup(t, l, "g", Oldest())
	g := readerOf(t, l, "g", "c")
	entries, err := g.ReadNew(1000, 0)
	if err != nil || len(entries) != 500 {
		t.Fatalf("%d entries, %v", len(entries), err)
	}
	page, _, err := l.Page(t.Context(), at(100), at(200), 1000)
	if err != nil || len(page) != 100 {
		t.Fatalf("%d records, %v", len(page), err)
	}
	// A parked read on an encrypted connection ends by the server's timeout, and
	// by Close.
	if entries, err := g.ReadNew(1, 20*time.Millisecond); err != nil || entries != nil {
		t.Fatalf("%v, %v", entries, err)
	}

	openAt(t, Config{URL: "rediss://" + addr + "?ca=" + cert})

	_, err = Open(t.Context(), Config{URL: "rediss://" + addr})
	if !isConnError(err) || !strings.Contains(err.Error(), "certificate") {
		t.Fatalf("an unknown authority was trusted: %v", err)
	}
	_, err = Open(within(t, 2*time.Second), Config{URL: "redis://" + addr})
	if !isConnError(err) {
		t.Fatalf("plain text was spoken to a TLS port: %v", err)
	}
}

// A single server is asked nothing that concerns clusters and sentinels.
func TestStandaloneServerGetsNoTopologyCommands(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 3)
	stats := srv.Do("INFO", "commandstats")
	for _, command := range []string{"cmdstat_cluster", "cmdstat_role", "cmdstat_sentinel"} {
		if strings.Contains(stats, command) {
			t.Errorf("%s was called", command)
		}
	}
	srv.Kill()
	if l.client.conns.IsCluster() {
		t.Error("a lost server became a cluster")
	}
}

func TestOpenFindsTheCluster(t *testing.T) {
	t.Parallel()
	c := redistest.StartCluster(t, 2)
	client := openAt(t, Config{URL: c.URL()})
	for _, name := range []keyspace.StreamName{"a/s", "b/s", "c/s", "d/s"} { // on both masters
		l := client.Log(name)
		fill(t, l, 1, 2)
		if last, err := l.Last(t.Context()); err != nil || last != at(2) {
			t.Errorf("%s ends at %s, %v", name, last, err)
		}
	}
	c.Masters[1].Do("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
	policies := map[string]string{}
	servers, err := client.Servers(t.Context())
	for _, info := range servers {
		policies[info.Addr] = info.MaxMemoryPolicy
	}
	if want := map[string]string{c.Masters[0].Addr: "noeviction", c.Masters[1].Addr: "allkeys-lru"}; err != nil || !maps.Equal(policies, want) {
		t.Errorf("the settings of the masters: %v, %v", policies, err)
	}
	// While the slot is being moved, a read waits for it.
	l := client.Log("b/s")
	slot := int(keyspace.Slot(l.stream.Key()))
	_, other := c.Owner(t, slot)
	target := c.Masters[0]
	if other == c.Replicas[0] {
		target = c.Masters[1]
	}
	follow := followers(t, c.URL(), "b/s")
	read := make(chan error)
	c.MoveSlot(t, slot, target, func() {
		began := make(chan struct{})
		go func() {
			close(began)
			_, err := l.Last(context.Background())
			read <- err
		}()
		<-began
	})
	if err := <-read; err != nil {
		t.Errorf("a read while the slot moves: %v", err)
	}
	follow()
}

// followers opens a client for each kind of read. follow checks that all of them, which know
// the former server of the stream, read its two records from the new one.
func followers(t *testing.T, url string, name keyspace.StreamName) (follow func()) {
	reads := map[string]func(*Log) (int, error){
		"Page": func(l *Log) (int, error) {
			page, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 9)
			return len(page), err
		},
		"PageBefore": func(l *Log) (int, error) {
			page, err := l.PageBefore(t.Context(), evtid.ID{}, evtid.Max, 9)
			return len(page), err
		},
		"ReadBatch": func(l *Log) (int, error) {
			run, err := l.ReadBatch(t.Context(), evtid.ID{}, 9)
			return len(run.Records), err
		},
		"Streams": func(l *Log) (int, error) {
			names, err := l.client.Streams(t.Context(), name.Queue())
			return 2 * len(names), err
		},
	}
	logs := map[string]*Log{}
	for kind := range reads {
		logs[kind] = openAt(t, Config{URL: url}).Log(name)
	}
	return func() {
		t.Helper()
		for kind, read := range reads {
			if n, err := read(logs[kind]); n != 2 || err != nil {
				t.Errorf("%s after the slot has moved: %d records, %v", kind, n, err)
			}
		}
	}
}

// An operation that is sent elsewhere halfway runs again and returns nothing twice.
func TestRedirectedOperationReturnsNoDuplicates(t *testing.T) {
	t.Parallel()
	var rejected atomic.Bool
	var port atomic.Value
	addr := fakeServer(t, admitting("7.0.15", func(words []string) string {
		switch {
		case words[0] == "CLUSTER":
			return fmt.Sprintf("*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n$-1\r\n:%s\r\n", port.Load())
		case words[0] == "XREVRANGE" && !rejected.Swap(true):
			return "-ASK 1 127.0.0.1:1\r\n"
		case words[0] == "XREVRANGE":
			return "*0\r\n"
		case words[1] == "STREAM":
			return "*2\r\n$17\r\nlast-generated-id\r\n$3\r\n0-0\r\n"
		}
		return "*1\r\n*4\r\n$4\r\nname\r\n$1\r\ng\r\n$17\r\nlast-delivered-id\r\n$21\r\n" + laggingPosition + "\r\n"
	}))
	port.Store(strings.TrimPrefix(addr, "127.0.0.1:"))
	l := openAt(t, Config{URL: "redis://" + addr}).Log(feed(t))
	if catchUp, err := l.CatchUp().LaggingGroups(t.Context()); err != nil || len(catchUp) != 1 || !rejected.Load() {
		t.Fatalf("%+v, %v", catchUp, err)
	}
}
