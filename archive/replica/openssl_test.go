//go:build tooltests

package replica

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

// Three nodes and a client work with the certificates that the script in
// docs/operate/archive-cluster.md creates.
func TestDocumentedCertificatesWork(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/operate/archive-cluster.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "### Create certificates\n")
	_, recipe, _ := strings.Cut(section, "```sh\n")
	recipe, _, found := strings.Cut(recipe, "```")
	if !found {
		t.Fatal("the page has no recipe")
	}
	dir := t.TempDir()
	shell := exec.Command("sh", "-e", "-c", recipe)
	shell.Dir = dir
	if out, err := shell.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	files := func(name string) client.TLS {
		return client.TLS{Cert: filepath.Join(dir, name+".pem"), Key: filepath.Join(dir, name+".key"), CA: filepath.Join(dir, "nodes-ca.pem")}
	}
	var nodes []*Node
	var peers []string
	for _, name := range []string{"archive-1", "archive-2", "archive-3"} {
		secure := files(name)
		secure.ClientCA = filepath.Join(dir, "clients-ca.pem")
		n := startNode(t, Config{Name: name, TLS: secure, Bootstrap: len(peers) == 0, Peers: peers})
		nodes, peers = append(nodes, n), append(peers, n.Address())
	}
	awaitVoters(t, nodes, 3)
	conf, err := files("shop").Client()
	if err != nil {
		t.Fatal(err)
	}
	c := newTestClient(t, client.Config{TLS: conf}, nodes...)
	if _, err := c.Append(t.Context(), evtlog.StreamName("q/s"), evtid.ID{}, archivetest.Records(1, 10)); err != nil {
		t.Error(err)
	}
}
