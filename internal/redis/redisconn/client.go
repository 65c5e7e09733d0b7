package redisconn

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/keyspace"
)

const (
	// sentinelInterval is how often the sentinels are asked for the primary.
	sentinelInterval = time.Second
	// These bound the backoff during a failover or slot migration.
	minRedirectBackoff, maxRedirectBackoff = 25 * time.Millisecond, 250 * time.Millisecond
)

// Client holds the connections to one Redis. It is safe for concurrent use.
type Client struct {
	cfg      Config
	ep       endpoint
	topology *topology
	// conns is the set of tracked connections. Its keys have the type *Conn.
	conns    sync.Map
	spares   spareBuffers
	closed   atomic.Bool
	restarts atomic.Int64
	hidesID  atomic.Bool
	// watch polls the sentinels until stopWatch is called.
	watch     sync.WaitGroup
	stopWatch func()

	mu    sync.Mutex
	pools map[string]*pool // by address
}

// Open connects to Redis and returns once a server has accepted the credentials. The error is a
// [*evtlog.ConfigError], a [*ConnError], a [*ServerError] or a [*VersionError].
func Open(ctx context.Context, cfg Config) (*Client, error) {
	cfg = cfg.withDefaults()
	ep, err := cfg.validate()
	if err != nil {
		return nil, err
	}
	if ep.tls && cfg.TLS == nil {
		cfg.TLS, err = ep.tlsConfig()
		if err != nil {
			return nil, err
		}
	}
	watching, stop := context.WithCancel(context.Background())
	c := &Client{cfg: cfg, ep: ep, topology: newTopology(ep), stopWatch: stop, pools: map[string]*pool{}}
	c.spares = make(spareBuffers, maxSpareBuffers)
	c.topology.discover, c.topology.onReplaced = c.askCluster, c.disconnect
	if ep.primary != "" {
		c.topology.discover = c.askSentinel
		c.watch.Go(func() { c.topology.watch(watching, sentinelInterval) })
	}
	if err := c.With(ctx, keyspace.VersionKey, "open", ping); err != nil {
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

func ping(conn *Conn) error {
	_, err := conn.Do("PING")
	return err
}

// With runs f on a pooled connection to the server that owns key. op names the operation in errors.
//
// If the server redirects a command because of a failover or slot migration, With retries f on the
// new server for up to CommandTimeout. f must therefore reset any result that it collects.
func (c *Client) With(ctx context.Context, key, op string, f func(*Conn) error) error {
	began := time.Now()
	for delay := minRedirectBackoff; ; delay = min(2*delay, maxRedirectBackoff) {
		addr, err := c.Address(ctx, key, op)
		if err != nil {
			return err
		}
		redirected := false
		err = c.At(ctx, addr, op, func(conn *Conn) error {
			err := f(conn)
			redirected = err != nil && conn.fatalReply != nil && conn.fatalReply.redirected
			return err
		})
		if !redirected || time.Since(began) > c.cfg.CommandTimeout {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(delay):
		}
	}
}

// Dial opens a dedicated connection to the server that owns key, for blocking or pipelined use.
// role appears in the connection's name in CLIENT LIST. The caller must close the connection.
func (c *Client) Dial(ctx context.Context, key, role string) (*Conn, error) {
	addr, err := c.Address(ctx, key, opConnect)
	if err != nil {
		return nil, err
	}
	conn, err := c.connect(ctx, addr, role)
	if err != nil {
		return nil, err
	}
	if !c.HidesReplicationID() {
		return conn, nil
	}
	if err := c.askWitness(ctx, addr); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

// Address returns the address of the server that owns key. op names the operation in errors.
func (c *Client) Address(ctx context.Context, key, op string) (string, error) {
	if c.closed.Load() {
		return "", c.errClosed(op)
	}
	return c.topology.address(ctx, key)
}

// Addr returns the addresses in the URL, without credentials.
func (c *Client) Addr() string { return strings.Join(c.ep.seeds, ",") }

// Primaries returns the address of every server that owns keys.
func (c *Client) Primaries(ctx context.Context) ([]string, error) { return c.topology.all(ctx) }

// IsCluster reports whether the keys of one command must share a slot.
func (c *Client) IsCluster() bool { return !c.topology.isSingle() && c.ep.primary == "" }

// Restarts returns a counter that increases whenever the client connects to a server that is new to
// it, has restarted or was promoted. After an increase, Redis may have lost data.
func (c *Client) Restarts() int64 { return c.restarts.Load() }

// Close closes the pooled connections, but not those returned by [Client.Dial]. It may be called
// repeatedly.
func (c *Client) Close() error {
	c.closed.Store(true)
	c.stopWatch()
	c.watch.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range c.pools {
		_ = p.Close()
		p.witness.close()
	}
	return nil
}

var errClientClosed = fmt.Errorf("%w: %w", evtlog.ErrStopped, net.ErrClosed)

func (c *Client) errClosed(op string) error {
	return &ConnError{Op: op, Addr: c.Addr(), Err: errClientClosed}
}

const (
	// pingAfterIdle is the idle time after which a connection is checked with PING before its next use.
	pingAfterIdle = 10 * time.Second
	// closeAfterIdle is the idle time after which a pooled connection is closed.
	closeAfterIdle = time.Minute
	// maxAge limits a pooled connection's lifetime, so that DNS changes eventually take effect.
	maxAge = 30 * time.Minute
)

// pool holds the connections for short commands to one server.
type pool struct {
	redis.Pool
	// busy is a semaphore for the connections in use. It replaces Pool.Wait, which panics if the
	// pool is closed just as a waiter's context ends.
	busy chan struct{}
	// generation increases whenever a connection to the server is lost. Connections of older
	// generations are discarded, because after a server restart each of them would fail one call.
	generation atomic.Int64
	// replicationID changes with each restart and failover of the server. It is protected by
	// Client.mu.
	replicationID string
	// witness is used only if the server hides its replication ID.
	witness witness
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
	borrowed, _ := p.GetContext(ctx) // the next Do returns any error
	defer borrowed.Close()
	inner, err := borrowed.Do("")
	if c.closed.Load() {
		_ = p.Close() // the pool may have been created after Client.Close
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
		c.cfg.Logger.Debug("Redis connection dropped", "op", op, "addr", addr, "err", conn.err)
	}
	return err
}

func (c *Client) pool(addr string) *pool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pools[addr] == nil {
		p := &pool{busy: make(chan struct{}, c.cfg.PoolSize)}
		p.Pool = redis.Pool{
			MaxIdle: c.cfg.PoolSize, IdleTimeout: closeAfterIdle, MaxConnLifetime: maxAge, TestOnBorrowContext: p.check,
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
	if time.Since(used) < pingAfterIdle || ctx.Err() != nil { // with a cancelled context, every ping would fail
		return nil
	}
	return conn.Within(ctx, func() error { return ping(conn) })
}

// dialPooled connects, and checks the server's version and identity, which a failover can change.
func (c *Client) dialPooled(ctx context.Context, p *pool, addr string) (redis.Conn, error) {
	conn, err := c.connect(ctx, addr, "commands")
	if err != nil {
		return nil, err
	}
	conn.generation = p.generation.Load()
	var info Info
	for _, section := range []string{"server", "replication"} {
		reply, err := conn.doOptional(ctx, "INFO", section)
		if err != nil {
			return nil, err
		}
		info += InfoOf(reply)
	}
	version := info.Field("redis_version") // Valkey reports the version that it is compatible with
	if reason, ok := checkVersion(version); !ok {
		_ = conn.Close()
		return nil, &VersionError{Version: version, Reason: reason, Addr: addr}
	}
	if info.Mode() == "cluster" {
		c.topology.markCluster()
	}
	if err := c.detectRestart(ctx, addr, info.Field("master_replid")); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

// detectRestart updates [Client.Restarts] after a new connection has reported a replication ID, or "".
func (c *Client) detectRestart(ctx context.Context, addr, id string) error {
	if id == "" {
		c.hidesID.Store(true)
		return c.askWitness(ctx, addr)
	}
	p := c.pool(addr)
	c.mu.Lock()
	defer c.mu.Unlock()
	if id != p.replicationID {
		p.replicationID = id
		c.restarts.Add(1)
	}
	return nil
}

// pingInterval is how long a subscription may be silent before it sends a PING. After twice
// this time the connection counts as dead.
const pingInterval = 10 * time.Second

// Subscription receives the messages of one Pub/Sub channel on a dedicated connection. Only
// [Subscription.Close] is safe for concurrent use.
type Subscription struct {
	conn   *Conn
	pubsub redis.PubSubConn
}

// Subscribe returns once the server has confirmed the subscription. role is that of [Client.Dial].
func (c *Client) Subscribe(ctx context.Context, channel, role string) (*Subscription, error) {
	conn, err := c.Dial(ctx, channel, role)
	if err != nil {
		return nil, err
	}
	conn.Op = "SUBSCRIBE " + channel
	s := &Subscription{conn: conn, pubsub: redis.PubSubConn{Conn: conn}}
	err = conn.Within(ctx, func() error {
		_ = s.pubsub.Subscribe(channel) // on failure, Receive returns the same error
		switch reply := s.pubsub.Receive().(type) {
		case redis.Subscription:
			return nil
		case *ServerError:
			return reply
		}
		return conn.Fail(ProtocolError("the subscription was not confirmed"))
	})
	if err == nil {
		err = conn.err // ctx has ended just after the confirmation
	}
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	return s, nil
}

// Receive waits for the next message, whose payload the caller then owns. Any error, including the
// end of ctx, is a [*ConnError] and ends the subscription.
func (s *Subscription) Receive(ctx context.Context) (payload []byte, err error) {
	err = s.conn.Within(ctx, func() error {
		for {
			s.conn.pending = 1 // messages come without a command
			if s.timedOut() {
				return s.conn.Fail(os.ErrDeadlineExceeded)
			}
			s.conn.ResetDeadline()
			switch reply := s.pubsub.Receive().(type) {
			case redis.Message:
				payload = reply.Data
				return nil
			case error:
				return s.conn.Fail(reply)
			}
		}
	})
	return payload, err
}

// timedOut waits for the next message, and reports whether the server stays silent even after a PING.
func (s *Subscription) timedOut() bool {
	if len(s.conn.Peek(pingInterval)) > 0 {
		return false
	}
	if err := s.pubsub.Ping(""); err != nil {
		return false // the following Receive returns the error
	}
	return len(s.conn.Peek(pingInterval)) == 0
}

// Close ends the subscription and unblocks [Subscription.Receive]. It may be called twice.
func (s *Subscription) Close() error { return s.conn.Close() }
