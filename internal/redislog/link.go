package redislog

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

// dial makes a connection to a server, within ctx and DialTimeout. redigo logs in and selects the
// database.
func (c *Client) dial(ctx context.Context, addr, user, password string, db int) (*wire, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.DialTimeout)
	defer cancel()
	var socket net.Conn
	_, err := redis.DialContext(ctx, c.ep.network, addr,
		redis.DialUsername(user), redis.DialPassword(password), redis.DialDatabase(db),
		redis.DialContextFunc(func(ctx context.Context, network, addr string) (net.Conn, error) {
			var err error
			socket, err = c.dialSocket(ctx, network, addr)
			return socket, err
		}),
		redis.DialReadTimeout(c.cfg.CommandTimeout),
		redis.DialWriteTimeout(c.cfg.CommandTimeout),
	)
	if err != nil {
		return nil, dialError(ctx, addr, password, err)
	}
	return newWire(socket, addr, c.cfg.CommandTimeout), nil
}

// dialServer connects to a server that holds streams, with the current credentials. role becomes
// part of the connection's name. Hosted servers may reject the name, which is not an error.
func (c *Client) dialServer(ctx context.Context, addr, role string) (*wire, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.DialTimeout)
	defer cancel()
	user, password, err := c.cfg.Login(ctx)
	if err != nil {
		return nil, err
	}
	w, err := c.dial(ctx, addr, user, password, c.ep.db)
	if err != nil {
		return nil, err
	}
	err = w.within(ctx, opConnect, func() error {
		_, err := (&session{wire: w, op: opConnect}).do(command{"CLIENT", "SETNAME", roleName(c.cfg.ClientName, role)})
		return err
	})
	if w.err != nil { // the connection has ended
		return nil, cmp.Or(err, w.err)
	}
	return w, nil
}

// dialSocket connects and, for rediss, shakes hands. TLS is done here and not by
// redigo so that the socket that is handed out is the encrypted one, and so that
// ctx bounds the handshake.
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

func dialError(ctx context.Context, addr, password string, err error) error {
	var refused redis.Error
	if errors.As(err, &refused) {
		text := string(refused)
		// Servers repeat the arguments of a command they do not know. WRONGPASS has a fixed
		// text, in which a mask would reveal the password.
		if password != "" && !strings.HasPrefix(text, "WRONGPASS") {
			text = strings.ReplaceAll(text, password, "***")
		}
		return serverError(opConnect, addr, text)
	}
	if deadline, _ := ctx.Deadline(); !time.Now().Before(deadline) {
		<-ctx.Done() // the socket has the same deadline, and can notice it first
	}
	if ended := context.Cause(ctx); ended != nil {
		err = ended
	}
	return &ConnError{Op: opConnect, Addr: addr, Err: err}
}

// connect makes a connection for a role that the topology can close.
func (c *Client) connect(ctx context.Context, addr, role string) (*wire, error) {
	w, err := c.dialServer(ctx, addr, role)
	if err != nil {
		c.connectionLost(addr, "")
		return nil, err
	}
	w.onLost = c.connectionLost
	w.onClosed = func() { c.wires.Delete(w) }
	c.wires.Store(w, nil)
	return w, nil
}

// connectionLost tells the topology that a connection to addr ended: with a refusal
// that sends elsewhere, or "" if it was lost. It reports whether another server may have
// the key now.
func (c *Client) connectionLost(addr, refusal string) (elsewhere bool) {
	c.topology.invalidate(addr, refusal)
	if refusal != "" {
		c.pools.drop(addr)
	} else {
		c.pool(addr).closeIdle() // after a restart each of them would fail one call
	}
	return !c.topology.isSingle()
}

// disconnect closes every connection to a server that was replaced. It may still accept
// writes, and they would be lost.
func (c *Client) disconnect(addr string) {
	c.pools.drop(addr)
	c.wires.Range(func(w, _ any) bool {
		if w := w.(*wire); w.addr == addr {
			_ = w.conn.Close()
		}
		return true
	})
}

// own makes a connection to the server of a key that does not belong to the pool.
func (c *Client) own(ctx context.Context, key, role string) (*wire, error) {
	if c.closed.Load() {
		return nil, c.errClosed(opConnect)
	}
	addr, err := c.topology.address(ctx, key)
	if err != nil {
		return nil, err
	}
	return c.connect(ctx, addr, role)
}
