package redisconn

import (
	"context"
	"sync"
	"sync/atomic"
)

// witness detects the restarts of a server that hides its replication ID, as some hosted services do.
// It is an otherwise unused connection. Restarts and failovers break all connections, so a new
// connection has reached the same server if the witness still replies.
type witness struct {
	mu   sync.Mutex
	conn atomic.Pointer[Conn]
}

func (w *witness) close() {
	if conn := w.conn.Load(); conn != nil {
		_ = conn.Close()
	}
}

// HidesReplicationID reports whether Redis has refused to show its replication ID. Scripts then cannot
// notice a restart, and only [Client.Restarts] reveals one.
func (c *Client) HidesReplicationID() bool { return c.hidesID.Load() }

// askWitness counts a restart unless the server's witness replies. Call it before a new connection to
// addr is used.
func (c *Client) askWitness(ctx context.Context, addr string) error {
	w := &c.pool(addr).witness
	w.mu.Lock()
	defer w.mu.Unlock()
	if conn := w.conn.Load(); conn != nil {
		if _, err := conn.DoWithin(ctx, "PING"); err == nil {
			return nil
		}
	}
	w.close()
	conn, err := c.connect(ctx, addr, "witness")
	if err != nil {
		return err
	}
	w.conn.Store(conn)
	c.restarts.Add(1)
	if c.closed.Load() {
		w.close()
	}
	return nil
}
