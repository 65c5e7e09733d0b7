package redisconn

import (
	"cmp"
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/gomodule/redigo/redis"
)

// After idleCheck without a command, a connection is checked with a PING before it is used, and
// after idleClose it is closed. After maxAge it is replaced, so that a changed address is found
// without a failure.
const idleCheck, idleClose, maxAge = 10 * time.Second, time.Minute, 30 * time.Minute

// pool holds the connections for short commands to one server.
type pool struct {
	redis.Pool
	// busy has a token for each connection in use. Pool.Wait would panic if the pool is closed
	// while the context of a waiter ends.
	busy chan struct{}
	// generation rises if a connection to the server is lost. Older connections are not used again:
	// after a restart each of them would fail one call.
	generation atomic.Int64
	// server is the replication id, which changes with each start and failover. Client.mu guards it.
	server string
}

// At runs f once, on a pooled connection to addr. It waits while PoolSize connections are in use.
// The connection is closed if f returns a [ProtocolError] or leaves a reply unread.
func (c *Client) At(ctx context.Context, addr, op string, f func(*Conn) error) error {
	p := c.pool(addr)
	select {
	case p.busy <- struct{}{}:
		defer func() { <-p.busy }()
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return &ConnError{Op: op, Addr: addr, Err: context.Cause(ctx)}
	}
	borrowed, _ := p.GetContext(ctx) // Do repeats the error
	defer borrowed.Close()
	inner, err := borrowed.Do("")
	if c.closed.Load() {
		_ = p.Close() // it may be newer than Client.Close
		return c.errClosed(op)
	}
	if err != nil {
		return err
	}
	conn := inner.(*Conn)
	conn.Op = op
	err = conn.Within(ctx, func() error { return f(conn) })
	switch malformed, ok := errors.AsType[ProtocolError](err); {
	case ok:
		err = conn.Fail(malformed)
	case conn.err == nil && (conn.pending != 0 || len(conn.socket.in.buf) != 0):
		err = conn.Fail(ProtocolError("replies and commands do not match"))
	}
	if conn.err != nil {
		c.cfg.Logger.Debug("redis: connection dropped", "op", op, "addr", addr, "err", conn.err)
	}
	return err
}

func (c *Client) pool(addr string) *pool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pools[addr] == nil {
		p := &pool{busy: make(chan struct{}, c.cfg.PoolSize)}
		p.Pool = redis.Pool{
			MaxIdle: c.cfg.PoolSize, IdleTimeout: idleClose, MaxConnLifetime: maxAge, TestOnBorrowContext: p.check,
			DialContext: func(ctx context.Context) (redis.Conn, error) { return c.dialPooled(ctx, p, addr) },
		}
		c.pools[addr] = p
	}
	return c.pools[addr]
}

// check returns an error if an idle connection must be replaced.
func (p *pool) check(ctx context.Context, idle redis.Conn, used time.Time) error {
	conn := idle.(*Conn)
	if conn.generation != p.generation.Load() {
		return net.ErrClosed
	}
	if time.Since(used) < idleCheck || ctx.Err() != nil { // a done context would close them all
		return nil
	}
	return conn.Within(ctx, func() error { return ping(conn) })
}

// dialPooled connects and identifies the server, because a failover can lead to another version.
// Hosted servers may reject INFO. Then each connection counts as a restart.
func (c *Client) dialPooled(ctx context.Context, p *pool, addr string) (redis.Conn, error) {
	conn, err := c.connect(ctx, addr, "commands")
	if err != nil {
		return nil, err
	}
	conn.generation = p.generation.Load()
	var info Info
	for _, section := range []string{"server", "replication"} {
		reply, err := conn.DoWithin(ctx, "INFO", section)
		if conn.err != nil {
			return nil, cmp.Or(err, conn.err)
		}
		info += InfoOf(reply)
	}
	version := info.Field("redis_version") // Valkey reports the version that it is compatible with
	if reason, ok := checkVersion(version); !ok {
		_ = conn.Close()
		return nil, &VersionError{Version: version, Reason: reason, Addr: addr}
	}
	if info.Mode() == "cluster" {
		c.topology.foundCluster()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if id := info.Field("master_replid"); id == "" || id != p.server {
		p.server = id
		c.restarts.Add(1)
	}
	return conn, nil
}
