//go:build tooltests

package recipes

import (
	"os"
	"os/exec"
	"regexp"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func connectToNodes(addresses []string) (*client.Client, error) {
	secure, err := client.TLS{Cert: "shop.pem", Key: "shop.key", CA: "nodes-ca.pem"}.Client()
	if err != nil {
		return nil, err
	}
	return client.New(client.Config{
		Addresses: addresses,
		Cluster:   "shop",
		TLS:       secure,
		Token:     os.Getenv("EVTLOG_ARCHIVE_TOKEN"),
	})
}

func TestProgramConnectsWithTheDocumentedCertificates(t *testing.T) {
	const token = "5b1c6d0e9f3a4c2b8d7e6f5a4b3c2d1e"
	page := must(os.ReadFile("../../docs/operate/archive-cluster.md"))
	script := regexp.MustCompile("authority\\(\\)[^`]+").Find(page)
	t.Chdir(t.TempDir())
	t.Setenv("EVTLOG_ARCHIVE_TOKEN", token)
	if out, err := exec.CommandContext(t.Context(), "sh", "-ec", string(script)).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	node := startArchiveNode(t, replica.Config{
		TLS:   client.TLS{Cert: "archive-1.pem", Key: "archive-1.key", CA: "nodes-ca.pem", ClientCA: "clients-ca.pem"},
		Token: token,
	})
	nodes := must(connectToNodes([]string{node.Address()}))
	defer nodes.Close()
	if _, err := nodes.Append(wait.Context(t), "shop/orders", evtlog.ID{}, archivetest.Records(1, 10)); err != nil {
		t.Error(err)
	}
}
