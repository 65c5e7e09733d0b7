package privateredis

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/evtlog/evtlog/internal/devredis"
)

// startStandIn serves the stand-in on the socket.
func (r *Redis) startStandIn(socket string) error {
	m, err := devredis.NewEmbedded()
	if err != nil {
		return err
	}
	m.Server().Close() // closes only its port, which other users could reach
	listener, err := net.Listen("unix", socket)
	if err != nil {
		m.Close()
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	var loop sync.WaitGroup
	loop.Go(func() {
		for ctx.Err() == nil {
			conn, err := listener.Accept()
			if err != nil { // the listener is closed, or the process has too many files
				pause(ctx, time.Second)
				continue
			}
			m.Server().ServeConn(&client{conn, context.AfterFunc(ctx, func() { _ = conn.Close() })})
		}
	})
	r.stop = func() {
		cancel()
		_ = listener.Close()
		loop.Wait()
		m.Close()
	}
	return nil
}

// client is a connection that the stop of the stand-in closes.
type client struct {
	net.Conn
	unregister func() bool
}

// Close implements net.Conn.
func (c *client) Close() error {
	c.unregister()
	return c.Conn.Close()
}
