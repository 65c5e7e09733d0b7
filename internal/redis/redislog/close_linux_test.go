package redislog

import (
	"context"
	"net"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// A child process that is just starting shares all descriptors. If that kept a reader's connection open, Redis would give
// new records to the blocked read of a consumer that has stopped.
func TestCloseDisconnectsAlthoughTheDescriptorIsShared(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	client := openAt(t, Config{URL: server.URL(), Dialer: func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		shared, err := conn.(*net.TCPConn).File()
		t.Cleanup(func() { _ = shared.Close() })
		return conn, err
	}})
	isConnected := func() bool { return strings.Contains(server.Do("CLIENT", "LIST"), "reader:") }
	reader := readerOf(t, client.Log(feed(t)), "g", "c")
	wait.For(t, "the reader to connect", isConnected)
	_ = reader.Close()
	wait.For(t, "the reader to disconnect", func() bool { return !isConnected() })
}
