package replica

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// Connections that say nothing do not keep the other nodes out, however many.
func TestIdleConnectionsDoNotBlockPeers(t *testing.T) {
	// Not parallel: it would take the processors from the heartbeats of other tests.
	who := newCallers(t)
	var log lines
	began := time.Now()
	n := startNode(t, Config{Name: "a", Bootstrap: true, TLS: who.node, Logger: slogTo(&log)})
	ctx, end := context.WithCancel(t.Context())
	var flood sync.WaitGroup
	defer flood.Wait()
	defer end()
	opened := make(chan struct{}, 1000)
	for range 300 {
		flood.Go(func() {
			for ctx.Err() == nil {
				c, err := net.Dial("tcp", n.Address())
				if err != nil {
					return
				}
				select {
				case opened <- struct{}{}:
				default:
				}
				_, _ = io.Copy(io.Discard, c) // until the node closes it
				_ = c.Close()
				if !sleep(ctx, 10*time.Millisecond) {
					return
				}
			}
		})
	}
	for range 300 {
		<-opened
	}
	layer := newRaftLayer("127.0.0.1:1", "x", "", dialConfig(t, who.nodes, who.node))
	defer layer.Close()
	for i := range 100 {
		c, err := layer.Dial(n.memberAddress(), 5*time.Second)
		if err != nil {
			t.Fatalf("connection %d of a peer: %v", i, err)
		}
		_ = c.Close()
	}
	wait.For(t, "the end of the first silent connections", func() bool { return len(opened) > 0 })
	if got := log.count("TLS handshake"); got > 1+int(time.Since(began)/(10*time.Second)) { // one line in 10 s
		t.Errorf("%d lines about failed handshakes in %s", got, time.Since(began))
	}
}

func slogTo(w io.Writer) *slog.Logger { return slog.New(slog.NewTextHandler(w, nil)) }

// lines is a log that can be read while it is written.
type lines struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *lines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(b)
}

func (l *lines) count(text string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for line := range strings.Lines(l.buf.String()) {
		if strings.Contains(line, text) {
			n++
		}
	}
	return n
}

// A replaced certificate is used without a restart, and one that is cut off while
// it is copied is not.
func TestRenewedCertificateNeedsNoRestart(t *testing.T) {
	t.Parallel()
	who := newCallers(t)
	n := startNode(t, Config{Name: "a", Bootstrap: true, TLS: who.node})
	serial := func() *big.Int {
		c, err := tls.Dial("tcp", n.Address(), dialConfig(t, who.nodes, client.TLS{}))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		return c.ConnectionState().PeerCertificates[0].SerialNumber
	}
	before := serial()
	who.nodes.sign("a", bothUsages...)
	after := serial()
	if before.Cmp(after) == 0 {
		t.Error("the node shows its former certificate")
	}
	if err := os.WriteFile(who.node.Cert, []byte("-----BEGIN CERTIFICATE-----"), 0o600); err != nil {
		t.Fatal(err)
	}
	if serial().Cmp(after) != 0 {
		t.Error("the node does not keep the last good certificate")
	}
	st := n.Status()
	if left := time.Until(time.Unix(st.CertificateExpires, 0)); left < 50*time.Minute || left > time.Hour {
		t.Errorf("the certificate expires in %s", left)
	}
	for _, c := range st.Checks {
		if c.Name == "certificate" && c.OK {
			t.Error("the check does not show the broken file")
		}
	}
	if lines, _ := formatProbe(n.checks()); !strings.Contains(lines, "[-]certificate failed\n") {
		t.Errorf("a probe needs no token, so it must name the check and no reason:\n%s", lines)
	}
}

// A certificate that fits half of what a node does is rejected at the start.
func TestNodeCertificateNeedsBothUsages(t *testing.T) {
	t.Parallel()
	who := newCallers(t)
	_, err := Start(t.Context(), Config{Dir: t.TempDir(), Name: "a", Cluster: "test", Listen: "127.0.0.1:0", Bootstrap: true, TLS: who.nodeOnlyByName})
	if err == nil || !strings.Contains(err.Error(), "server and client authentication") {
		t.Error(err)
	}
}

// A member that sends without end is cut off before it costs memory. One that waits
// for its replies may send any amount.
func TestOversizedRaftMessageClosesConnection(t *testing.T) {
	layer := newRaftLayer("127.0.0.1:1", "x", "", nil)
	defer layer.Close()
	here, there := net.Pipe()
	c := layer.track(here, true)
	go func() {
		var err error
		for b := make([]byte, 1<<20); err == nil; {
			_, err = there.Write(b)
		}
	}()
	go func() { _, _ = io.Copy(io.Discard, there) }()
	read := func(bytes int) (n int, err error) {
		for b := make([]byte, 1<<20); err == nil && n < bytes; {
			var more int
			more, err = c.Read(b)
			n += more
		}
		return n, err
	}
	for range 3 {
		if _, err := read(maxInFlight / 2); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Write([]byte("reply")); err != nil {
			t.Fatal(err)
		}
	}
	if n, err := read(2 * maxInFlight); !errors.Is(err, errFlood) || n > maxInFlight {
		t.Errorf("after %d bytes: %v", n, err)
	}
}

// A dead follower costs one line, and its return another. The status names it.
func TestUnresponsiveMemberIsLoggedOnce(t *testing.T) {
	t.Parallel()
	var log lines
	a := startNode(t, Config{Name: "a", Bootstrap: true, Logger: slogTo(&log), electionTimeout: defaultElectionTimeout}) // for its heartbeats
	b := Config{Name: "b", Dir: t.TempDir(), Peers: []string{a.Address()}, NonVoter: true}
	follower := startNode(t, b)
	b.Listen = follower.Address()
	silent := func() bool {
		for _, s := range a.Status().Servers {
			if replicaapi.Name(s.ID) == "b" {
				return s.Silent
			}
		}
		return false
	}
	wait.For(t, "the follower", func() bool { return len(a.Status().Servers) == 2 })
	if err := follower.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the leader to notice", silent)
	if !sleep(t.Context(), 2*time.Second) {
		t.Fatal("no time")
	}
	if got := log.count(""); log.count("Raft member is unreachable") != 1 || got > 12 {
		t.Errorf("%d lines in all:\n%s", got, &log.buf)
	}
	startNode(t, b)
	wait.For(t, "the leader to notice the return", func() bool { return !silent() && log.count("Raft member is reachable again") == 1 })
}

// Without TLS a node listens on its own host only.
func TestNodeWithoutTLSListensOnlyOnLoopback(t *testing.T) {
	t.Parallel()
	cfg := Config{Dir: t.TempDir(), Name: "a", Cluster: "test", Listen: "0.0.0.0:0", Advertise: "127.0.0.1:1", Bootstrap: true}
	if _, err := Start(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "AllowInsecureNetwork") {
		t.Error(err)
	}
}

// A node that cannot join because of a certificate says so.
func TestJoinWithForeignCertificate(t *testing.T) {
	t.Parallel()
	who := newCallers(t)
	a := startNode(t, Config{Name: "a", Bootstrap: true, TLS: who.node})
	proxy, ended := faultproxy.StartRaw(t, a.Address()), make(chan error, 1)
	b := Config{Dir: t.TempDir(), Name: "b", Cluster: "test", Listen: "127.0.0.1:0", Peers: []string{proxy.Addr}, TLS: who.stranger}
	ctx, cancel := context.WithCancel(t.Context())
	go func() { _, err := Start(ctx, b); ended <- err }()
	wait.For(t, "a second attempt", func() bool { return proxy.Accepted() > 1 })
	cancel()
	if err := <-ended; err == nil || !strings.Contains(err.Error(), "certificate") {
		t.Errorf("%v", err)
	}
}

// A node rejects reads beyond its limit, so that they cannot use up its memory.
func TestTooManyReads(t *testing.T) {
	t.Parallel()
	n := startNode(t, Config{Name: "a", Bootstrap: true})
	for range maxReads {
		n.server.reads <- struct{}{}
	}
	c := newTestClient(t, client.Config{Timeout: 100 * time.Millisecond}, n)
	wait.For(t, "the rejection", func() bool { // the client may give up before the node replies
		for _, err := range c.Read(t.Context(), "q/s", archive.Range{}) {
			return errors.Is(err, replicaapi.ErrNotReady)
		}
		t.Fatal("the read was served")
		return false
	})
	<-n.server.reads
	for _, err := range newTestClient(t, client.Config{}, n).Read(t.Context(), "q/s", archive.Range{}) {
		t.Errorf("%v", err)
	}
}

// callers contains one certificate for each kind of client.
type callers struct {
	nodes, clients           *testCA
	node, nodeOnlyByName     client.TLS // signed by the nodes' CA
	game, gameWithBothUsages client.TLS // signed by the clients' CA
	stranger                 client.TLS
}

func newCallers(t testing.TB) callers {
	dir := t.TempDir()
	c := callers{nodes: newTestCA(t, dir, "nodes"), clients: newTestCA(t, dir, "clients")}
	c.node = c.nodes.sign("a", bothUsages...)
	c.nodeOnlyByName = c.nodes.sign("b", x509.ExtKeyUsageClientAuth)
	c.game = c.clients.sign("game", x509.ExtKeyUsageClientAuth)
	c.gameWithBothUsages = c.clients.sign("a", bothUsages...)
	c.stranger = newTestCA(t, dir, "strangers").sign("a", bothUsages...)
	c.node.ClientCA = c.clients.file
	return c
}

func TestAccessForEachCertificateAndToken(t *testing.T) {
	t.Parallel()
	who := newCallers(t)
	n := startNode(t, Config{
		Name: "a", Bootstrap: true, TLS: who.node, Token: "t0ken", AdminToken: "adm1n",
		Handlers: map[string]http.Handler{"/metrics": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") })},
	})
	wait.For(t, "the node to be ready", func() bool { _, ok := formatProbe(n.checks()); return ok })
	const (
		probes = 1 << iota
		reads
		appends
		admin
		peer
		nothing = 0
	)
	for i, c := range []struct {
		name  string
		files client.TLS
		token string
		may   int
	}{
		{"no certificate", client.TLS{}, "adm1n", probes},
		{"a client", who.game, "", probes | reads},
		{"a client with a wrong token", who.game, "token", probes | reads},
		{"a client with the token", who.game, "t0ken", probes | reads | appends},
		{"a client with the admin token", who.game, "adm1n", probes | reads | appends | admin},
		{"a client with a node's name and both usages", who.gameWithBothUsages, "", probes | reads},
		{"a client that the nodes' CA signed", who.nodeOnlyByName, "", probes | reads},
		{"a certificate of the nodes' CA without a usage", who.nodes.sign("none"), "", probes | reads},
		{"a certificate of the nodes' CA for any usage", who.nodes.sign("any", x509.ExtKeyUsageAny), "", probes | reads},
		{"a node", who.node, "", probes | reads | peer},
		{"a certificate of a foreign CA", who.stranger, "adm1n", nothing},
	} {
		t.Run(c.name, func(t *testing.T) {
			conf := dialConfig(t, who.nodes, c.files)
			cfg := client.Config{TLS: conf, Token: c.token}
			if c.may&reads == 0 {
				cfg.Timeout = 300 * time.Millisecond // a failed handshake is repeated until then
			}
			cl := newTestClient(t, cfg, n)
			stream := evtlog.StreamName(fmt.Sprint("q/s", i))
			check := func(what string, bit int, err error) {
				if allowed := c.may&bit != 0; (err == nil) != allowed {
					t.Errorf("%s: %v; allowed: %t", what, err, allowed)
				}
			}
			check("probe", probes, get(conf, "https://"+n.Address()+"/readyz"))
			check("metrics", probes, get(conf, "https://"+n.Address()+"/metrics"))
			_, err := cl.Watermark(t.Context(), stream)
			check("watermark", reads, err)
			_, err = cl.Status(t.Context(), n.Address())
			check("status", reads, err)
			_, err = cl.Append(t.Context(), stream, evtid.ID{}, archivetest.Records(1, 2))
			check("append", appends, err)
			_, err = cl.Transfer(t.Context(), "a")
			check("transfer", admin, err)
			layer := newRaftLayer("127.0.0.1:1", "x", "", conf)
			defer layer.Close()
			_, err = layer.Dial(n.memberAddress(), wait.Timeout)
			check("raft", peer, err)
			if c.may&reads != 0 && c.may&peer == 0 && err != nil && !strings.Contains(err.Error(), "403") {
				t.Errorf("raft rejects a client with %v", err)
			}
		})
	}
	layer := newRaftLayer("127.0.0.1:1", "x", "", dialConfig(t, who.nodes, who.node))
	defer layer.Close()
	if _, err := layer.Dial(raftAddress(n.Address(), "a-former"), wait.Timeout); err == nil || !strings.Contains(err.Error(), "421") {
		t.Errorf("a connection for a former member: %v", err)
	}
}

func (n *Node) memberAddress() raft.ServerAddress {
	return raftAddress(n.Address(), n.current.Load().id)
}

func get(conf *tls.Config, url string) error {
	transport := &http.Transport{TLSClientConfig: conf, ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()
	res, err := (&http.Client{Transport: transport, Timeout: wait.Timeout}).Get(url)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return errors.New(res.Status)
	}
	return nil
}

// A call that is not in the table is rejected.
func TestUnknownCall(t *testing.T) {
	if err := (access{}).check("/evtlog.archive.v1.ArchiveService/New", nil, ""); !errors.Is(err, replicaapi.ErrDenied) {
		t.Error(err)
	}
}

// Every token is compared with the right one.
func TestTokens(t *testing.T) {
	const (
		add    = "/evtlog.archive.v1.ArchiveService/Append"
		remove = "/evtlog.archive.v1.ArchiveService/Remove"
	)
	for _, c := range []struct {
		token, admin, call, sent string
		ok                       bool
	}{
		{"", "", add, "", true}, {"", "", remove, "", true},
		{"t", "", add, "", false}, {"t", "", add, "Bearer t", true}, {"t", "", remove, "Bearer t", true}, {"t", "", remove, "t", false},
		{"t", "a", remove, "Bearer t", false}, {"t", "a", remove, "Bearer a", true}, {"t", "a", add, "Bearer a", true},
		{"", "a", add, "", true}, {"", "a", remove, "", false},
	} {
		err := access{token: c.token, admin: c.admin}.check(c.call, nil, c.sent)
		if (err == nil) != c.ok || err != nil && !errors.Is(err, replicaapi.ErrDenied) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// A web page can reach a loopback port by pointing its own name at 127.0.0.1 (DNS rebinding).
func TestANodeWithoutTLSChecksTheHost(t *testing.T) {
	t.Parallel()
	listen := startNode(t, Config{Name: "a", Bootstrap: true}).address
	for host, want := range map[string]bool{"rebound.example:7461": true, "localhost:7461": false} {
		for _, path := range []string{"/readyz", pb.ArchiveServiceStatusProcedure} {
			req, err := http.NewRequestWithContext(wait.Context(t), http.MethodPost, "http://"+listen+path, strings.NewReader("{}"))
			if err != nil {
				t.Fatal(err)
			}
			req.Host, req.Close = host, true
			req.Header.Set("Content-Type", "application/json")
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			if rejected := res.StatusCode == http.StatusForbidden; rejected != want {
				t.Errorf("%s%s: %s", host, path, res.Status)
			}
		}
	}
}

func TestANodeWithoutTLSAcceptsItsAdvertisedName(t *testing.T) {
	t.Parallel()
	s, res := &server{node: &Node{address: "archive-1:7461"}}, httptest.NewRecorder()
	s.checkHost(http.NotFoundHandler()).ServeHTTP(res, httptest.NewRequest(http.MethodGet, "http://archive-1:7461/", nil))
	if res.Code != http.StatusNotFound {
		t.Errorf("the request has not reached the handler: %d %s", res.Code, res.Body)
	}
}
