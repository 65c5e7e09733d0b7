package replica

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/archive/replica/client"
)

func TestNodeLimitsConnectionsWithoutACertificate(t *testing.T) {
	t.Parallel()
	who := newCallers(t)
	n := startNode(t, Config{Name: "a", Bootstrap: true, TLS: who.node})
	probe := func(c *tls.Conn) error {
		fmt.Fprintf(c, "HEAD /livez HTTP/1.1\r\nHost: localhost\r\nPadding: %s\r\n\r\n", strings.Repeat("x", 9000))
		_, err := http.ReadResponse(bufio.NewReader(c), nil)
		return err
	}
	connect := func(files client.TLS) *tls.Conn {
		c, err := tls.Dial("tcp", n.Address(), dialConfig(t, who.nodes, files))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		if err := probe(c); err != nil {
			t.Fatal(err)
		}
		return c
	}
	peer, oldest := connect(who.node), connect(client.TLS{})
	for range 64 {
		connect(client.TLS{})
	}
	if probe(oldest) == nil {
		t.Error("the node has kept its oldest anonymous connection")
	}
	if err := probe(peer); err != nil {
		t.Errorf("the connection with a certificate has ended: %v", err)
	}
}
