//go:build tooltests

package server

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/archive/replica/client"
)

func TestDocumentedCertificateCommandsWork(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	page, err := os.ReadFile("../../../docs/operate/archive-cluster.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "### Create certificates\n")
	_, recipe, _ := strings.Cut(section, "```sh\n")
	functions, _, _ := strings.Cut(recipe, "authority nodes-ca")
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", functions+deployGuideSnippet(t, "Run on Kubernetes"))
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	in := func(name string) string { return filepath.Join(dir, name) }
	if _, err := (client.TLS{Cert: in("node.pem"), Key: in("node.key"), CA: in("ca.pem")}).Client(); err != nil {
		t.Error(err)
	}
	for purpose, allowed := range map[string]bool{"sslclient": true, "sslserver": false} {
		out, err := exec.CommandContext(t.Context(), "openssl", "verify", "-CAfile", in("ca.pem"), "-purpose", purpose, in("client.pem")).CombinedOutput()
		if (err == nil) != allowed {
			t.Errorf("the client's certificate as %s: %v\n%s", purpose, err, out)
		}
	}
	if out, err := exec.CommandContext(t.Context(), "openssl", "verify", "-CAfile", in("ca.pem"), "-verify_hostname", "evtlog-archive-1.evtlog-archive", in("node.pem")).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
