package replica

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/replica/api"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// callers are everybody who may knock at a node's port.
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

// Who may do what, with every kind of certificate and token.
func TestAccess(t *testing.T) {
	t.Parallel()
	who := newCallers(t)
	n := startNode(t, Config{
		Name: "a", Bootstrap: true, TLS: who.node, Token: "t0ken", AdminToken: "adm1n",
		Handlers: map[string]http.Handler{"/metrics": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") })},
	})
	wait.For(t, "the node to be ready", func() bool { _, ok := probe(n.checks()); return ok })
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
	if err := (access{}).check("/evtlog.archive.v1.ArchiveService/New", nil, ""); !errors.Is(err, api.ErrDenied) {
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
		if (err == nil) != c.ok || err != nil && !errors.Is(err, api.ErrDenied) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
