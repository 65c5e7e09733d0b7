package redislog

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/keyspace"
)

// sentinelInterval is how often the sentinels are asked for the primary.
const sentinelInterval = time.Second

// Client is the way to one Redis. It is safe for concurrent use.
type Client struct {
	cfg      Config
	ep       endpoint
	topology *topology
	pools    pools
	// wires holds the connections to servers with streams, *wire.
	wires  sync.Map
	closed atomic.Bool
	// stopWatch ends the look at the sentinels and waits for it; nil without sentinels.
	stopWatch func()
	// restarts counts the servers that commands have reached. One that has restarted, or was made
	// the primary, counts as another.
	restarts atomic.Int64
}

// Open connects, and returns once the server is usable: it was reached, let
// this user in, has a version that works, and its key {emq}:version names this
// wire format (a new server gets the key). All of it happens within ctx.
//
// A *evtlog.ConfigError names a wrong field, a *ConnError an unreachable server, a
// *ServerError its refusal (evtlog.ErrDenied for a wrong password), a
// *VersionError a server that cannot be used, a *FenceError
// (evtlog.ErrForeignFormat) a server that belongs to another system.
func Open(ctx context.Context, cfg Config) (*Client, error) {
	cfg = cfg.withDefaults()
	ep, err := cfg.validate()
	if err != nil {
		return nil, err
	}
	if ep.tls && cfg.TLS == nil {
		if cfg.TLS, err = ep.tlsConfig(); err != nil {
			return nil, err
		}
	}
	c := &Client{cfg: cfg, ep: ep, topology: newTopology(ep), pools: pools{byAddr: map[string]*pool{}}}
	c.topology.discover, c.topology.onReplaced = c.askCluster, c.disconnect
	if ep.primary != "" {
		c.topology.discover = c.askSentinel
	}
	if err := c.admit(ctx); err != nil {
		_ = c.Close()
		return nil, err
	}
	if ep.primary != "" {
		c.watchSentinels()
	}
	return c, nil
}

func (c *Client) watchSentinels() {
	ctx, stop := context.WithCancel(context.Background())
	var watch sync.WaitGroup
	watch.Go(func() { c.topology.watch(ctx, sentinelInterval) })
	c.stopWatch = func() {
		stop()
		watch.Wait()
	}
}

// Addr returns the addresses in the URL, without credentials.
func (c *Client) Addr() string { return strings.Join(c.ep.seeds, ",") }

// Close closes the pool. Writers, readers and subscriptions are closed by those
// who made them. It may be called twice.
func (c *Client) Close() error {
	c.closed.Store(true)
	if c.stopWatch != nil {
		c.stopWatch()
	}
	c.pools.mu.Lock()
	defer c.pools.mu.Unlock()
	for _, p := range c.pools.byAddr {
		p.drop()
	}
	return nil
}

// Log returns the handle of one stream. It costs nothing. A handle that is kept learns the size
// of the records, which saves round trips in later reads.
func (c *Client) Log(stream keyspace.StreamName) *Log { return &Log{c: c, stream: stream} }

// Restarts returns a number that changes with each start and failover of the server. As long as it
// stays the same, the server has lost nothing.
func (l *Log) Restarts() int64 { return l.c.restarts.Load() }

func (c *Client) errClosed(op string) error {
	return &ConnError{Op: op, Addr: c.Addr(), Err: fmt.Errorf("the client was closed: %w: %w", evtlog.ErrStopped, net.ErrClosed)}
}

// errClusterFound ends the first conversation with a server that is a node of a cluster:
// another node may have the fence.
var errClusterFound = errors.New("the server is a node of a cluster")

// admit checks that the server can be used.
func (c *Client) admit(ctx context.Context) error {
	err := c.greet(ctx)
	if errors.Is(err, errClusterFound) {
		return c.greet(ctx)
	}
	return err
}

func (c *Client) greet(ctx context.Context) error {
	return c.with(ctx, keyspace.VersionKey, "open", func(s *session) error {
		if _, err := s.do(command{"PING"}); err != nil {
			return err
		}
		replies, err := s.pipeline(command{"INFO", "server"}) // a hosted server may reject it
		if err != nil {
			return err
		}
		if info, _ := redis.String(replies[0], nil); modeOf(info) == "cluster" && c.topology.foundCluster() {
			return errClusterFound
		}
		return s.fence()
	})
}

// fence claims a server that has no fence key, and refuses one that belongs to
// another wire format.
func (s *session) fence() error {
	replies, err := s.pipeline(
		command{"SET", keyspace.VersionKey, keyspace.VersionValue, "NX"},
		command{"GET", keyspace.VersionKey},
	)
	if err != nil {
		return err
	}
	value, err := redis.String(replies[1], s.refusal(replies[1]))
	if errors.Is(err, redis.ErrNil) {
		// Neither set nor there: the SET was refused.
		if err = s.refusal(replies[0]); err == nil {
			err = protocolError("the fence key vanished")
		}
		if errors.Is(err, evtlog.ErrOutOfMemory) {
			return nil // this process may be the one that makes room; a later one sets the key
		}
	}
	if err != nil {
		return err
	}
	if value != keyspace.VersionValue {
		return &FenceError{Addr: s.wire.addr, Value: value}
	}
	return nil
}

// FenceError says that the server holds data of another wire format. It wraps
// evtlog.ErrForeignFormat. Point the program at another server or database.
type FenceError struct {
	// Addr is the server's address, Value what its key {emq}:version holds.
	Addr, Value string
}

// Error implements error.
func (e *FenceError) Error() string {
	return fmt.Sprintf("redislog: %s at %s is %q, not %q: the server belongs to another system; use another server or database", keyspace.VersionKey, e.Addr, e.Value, keyspace.VersionValue)
}

// Unwrap returns evtlog.ErrForeignFormat.
func (e *FenceError) Unwrap() error { return evtlog.ErrForeignFormat }

// Log is one stream in Redis. It is safe for concurrent use. It implements
// archive.Live.
type Log struct {
	c      *Client
	stream keyspace.StreamName
	// largest is the size of the largest entry that a page has had, 0 before the first one.
	largest atomic.Int64
}

// Stream returns the stream.
func (l *Log) Stream() keyspace.StreamName { return l.stream }

// op names a command on this stream for errors.
func (l *Log) op(verb string) string { return verb + " " + l.stream.String() }

// ask runs one command on this stream; see Client.ask.
func (l *Log) ask(ctx context.Context, verb string, cmd command, decode func(reply any) error) error {
	if err := l.check(verb); err != nil {
		return err
	}
	return l.c.ask(ctx, l.stream.Key(), l.op(verb), cmd, decode)
}

func (l *Log) with(ctx context.Context, verb string, f func(*session) error) error {
	if err := l.check(verb); err != nil {
		return err
	}
	return l.c.with(ctx, l.stream.Key(), l.op(verb), f)
}

// check refuses a malformed name, whose keys could be those of other streams.
func (l *Log) check(op string) error {
	if err := l.stream.Check(); err != nil {
		return badArgument(op, "stream", err.Error())
	}
	return nil
}
