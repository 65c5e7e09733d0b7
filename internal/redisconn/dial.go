package redisconn

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"
)

// keepAlive finds peers that vanished without a word on connections that have
// nothing to say themselves.
const keepAlive = 30 * time.Second

// dial makes a connection to a server, within ctx and DialTimeout. It logs in and selects the database.
func (c *Client) dial(ctx context.Context, addr, user, password string, db int) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.DialTimeout)
	defer cancel()
	raw, err := c.dialSocket(ctx, c.ep.network, addr)
	if err != nil {
		if deadline, _ := ctx.Deadline(); !time.Now().Before(deadline) {
			<-ctx.Done() // the socket has the same deadline, and can notice it first
		}
		return nil, &ConnError{Op: opConnect, Addr: addr, Err: cmp.Or(context.Cause(ctx), err)}
	}
	conn := &Conn{Op: opConnect, Addr: addr, client: c, socket: socket{Conn: raw, in: Scanner{Source: raw}}}
	conn.redigo = redis.NewConn(&conn.socket, 0, 0)
	if err := conn.Within(ctx, func() error { return conn.login(user, password, db) }); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

func (c *Conn) login(user, password string, db int) (err error) {
	if user != "" && password != "" {
		_, err = c.Do("AUTH", user, password)
	} else if password != "" {
		_, err = c.Do("AUTH", password)
	}
	// Servers repeat the arguments of a command they do not know. WRONGPASS has a fixed text, in
	// which a mask would reveal the password.
	if e, ok := errors.AsType[*ServerError](err); ok && !strings.HasPrefix(e.Message, "WRONGPASS") {
		e.Message = strings.ReplaceAll(e.Message, password, "***")
	}
	if err == nil && db != 0 {
		_, err = c.Do("SELECT", db)
	}
	return err
}

// dialServer connects to a server that holds streams, with the current credentials. role becomes
// part of the connection's name. Hosted servers may reject the name, which is not an error.
func (c *Client) dialServer(ctx context.Context, addr, role string) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.DialTimeout)
	defer cancel()
	user, password, err := c.cfg.Login(ctx)
	if err != nil {
		return nil, err
	}
	conn, err := c.dial(ctx, addr, user, password, c.ep.db)
	if err != nil {
		return nil, err
	}
	if _, err = conn.DoWithin(ctx, "CLIENT", "SETNAME", roleName(c.cfg.ClientName, role)); conn.err != nil {
		return nil, cmp.Or(err, conn.err)
	}
	return conn, nil
}

// dialSocket connects and, for rediss, shakes hands. TLS is done here and not by
// redigo, so that [socket] sees the plain text.
func (c *Client) dialSocket(ctx context.Context, network, addr string) (net.Conn, error) {
	socket, err := c.cfg.Dialer(ctx, network, addr)
	if err != nil || !c.ep.tls {
		return socket, err
	}
	cfg := c.cfg.TLS.Clone()
	if cfg.ServerName == "" {
		cfg.ServerName, _, _ = net.SplitHostPort(addr)
	}
	conn := tls.Client(socket, cfg)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = socket.Close()
		return nil, err
	}
	return conn, nil
}

// connect makes a tracked connection: the topology learns of its loss, and can close it.
func (c *Client) connect(ctx context.Context, addr, role string) (*Conn, error) {
	conn, err := c.dialServer(ctx, addr, role)
	if err == nil {
		conn.tracked = true
		c.conns.Store(conn, nil)
	} else if !errors.Is(ctx.Err(), context.Canceled) {
		c.lost(addr, "")
	}
	return conn, err
}

// lost notes that a connection to addr has ended, with a rejection or, if that is "", without one.
// It reports whether another server may have the key now.
func (c *Client) lost(addr, rejection string) (elsewhere bool) {
	c.topology.invalidate(addr, rejection)
	c.pool(addr).generation.Add(1)
	return !c.topology.isSingle()
}

// disconnect closes every connection to a server that was replaced. It may still accept
// writes, and they would be lost.
func (c *Client) disconnect(addr string) {
	c.pool(addr).generation.Add(1)
	for key := range c.conns.Range {
		if conn := key.(*Conn); conn.Addr == addr {
			_ = conn.socket.Close()
		}
	}
}
