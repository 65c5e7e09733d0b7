package server

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/admin/datadir"
)

// connectWithLargeHeaders opens a connection and sends one request. again repeats the request on that connection.
func connectWithLargeHeaders(t *testing.T, l *listener, token string) (again func() error) {
	t.Helper()
	c, err := net.Dial("tcp", l.address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	again = func() error {
		fmt.Fprintf(c, "HEAD / HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %s\r\nPadding: %s\r\n\r\n", token, strings.Repeat("x", 9000))
		_, err := http.ReadResponse(bufio.NewReader(c), nil)
		return err
	}
	if err := again(); err != nil {
		t.Fatal(err)
	}
	return again
}

func TestBothPortsLimitConnectionsWithoutAToken(t *testing.T) {
	t.Parallel()
	s := start(t, Config{Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "a/b"}}, HTTP: withOperator(t)})
	authenticated := connectWithLargeHeaders(t, s.public, operator)
	for name, port := range map[string]*listener{"public": s.public, "health": s.health} {
		oldest := connectWithLargeHeaders(t, port, "wrong")
		for range 64 {
			connectWithLargeHeaders(t, port, "wrong")
		}
		if oldest() == nil {
			t.Errorf("the %s port has kept its oldest anonymous connection", name)
		}
	}
	if err := authenticated(); err != nil {
		t.Errorf("the connection with a token has ended: %v", err)
	}
}
