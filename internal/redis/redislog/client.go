package redislog

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/internal/redis/testclock"
	"github.com/evtlog/evtlog/keyspace"
)

// InProcessURL is the URL of a server that has no address, and that only Config.Dialer can reach.
const InProcessURL = redisconn.InProcessURL

// Config describes how to connect to Redis.
type Config = redisconn.Config

// Client sends commands to one Redis. It is safe for concurrent use.
type Client struct {
	conns *redisconn.Client
	clock *testclock.Clock
	// private is true if no other program can reach the server.
	private bool
}

// Open connects to Redis, and checks the server's version and the wire format that is recorded in
// the key {emq}:version. It creates that key if it is missing.
//
// The error is an [*evtlog.ConfigError] for an invalid field, a [*ConnError] if the server is
// unreachable, a [*ServerError] if it rejects the login, a [*VersionError] if it is too old, or a
// [*FormatError] if its data belongs to another system.
func Open(ctx context.Context, cfg Config) (*Client, error) {
	conns, err := redisconn.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	c := &Client{conns: conns, clock: testclock.From(ctx), private: cfg.URL == InProcessURL}
	if err := c.with(ctx, keyspace.VersionKey, "open", (*session).checkFormat); err != nil {
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

// Addr returns the addresses in the URL, without credentials.
func (c *Client) Addr() string { return c.conns.Addr() }

// Close closes the pooled connections. Writers, readers and subscriptions must be closed
// separately.
func (c *Client) Close() error { return c.conns.Close() }

// Clock returns the simulated clock of package evtlogtest, or nil in production.
func (l *Log) Clock() *testclock.Clock { return l.client.clock }

// Log returns a handle for one stream, without contacting Redis. Reuse the handle, because it
// learns the size of the stream's records and then needs fewer round trips.
func (c *Client) Log(stream keyspace.StreamName) *Log {
	return &Log{client: c, stream: stream}
}

// Restarts returns a number that changes with each start and failover of the server. As long as it
// stays the same, the server has lost nothing.
func (l *Log) Restarts() int64 { return l.client.conns.Restarts() }

// checkFormat records evtlog's wire format on a new server, and rejects a server that uses another
// format.
func (s *session) checkFormat() error {
	replies, err := s.pipeline(
		command{"SET", keyspace.VersionKey, keyspace.VersionValue, "NX"},
		command{"GET", keyspace.VersionKey},
	)
	if err != nil {
		return err
	}
	value, err := redis.String(replies[1], firstError(replies[1]))
	if errors.Is(err, redis.ErrNil) {
		// The key is missing, so the SET was rejected.
		err = firstError(replies[0])
		if err == nil {
			err = protocolError("the format key has disappeared")
		}
		if errors.Is(err, evtlog.ErrOutOfMemory) {
			return nil // this process may be needed to free memory
		}
	}
	if err != nil {
		return err
	}
	if value != keyspace.VersionValue {
		return &FormatError{Addr: s.Addr, Value: value}
	}
	return nil
}

// FormatError is returned when the server holds data in another wire format. It wraps
// [evtlog.ErrForeignFormat]. Use another server or database.
type FormatError struct {
	// Addr is the server's address, Value what its key {emq}:version holds.
	Addr, Value string
}

// Error implements error.
func (e *FormatError) Error() string {
	return fmt.Sprintf("Redis key %s at %s is %q instead of %q, so the data belongs to another system; use another server or database", keyspace.VersionKey, e.Addr, e.Value, keyspace.VersionValue)
}

// Unwrap returns [evtlog.ErrForeignFormat].
func (e *FormatError) Unwrap() error { return evtlog.ErrForeignFormat }

// Log is one stream in Redis. It is safe for concurrent use. It implements
// logreader.Live.
type Log struct {
	client *Client
	stream keyspace.StreamName
	// archived is true for a handle from [Client.ArchivedLog].
	archived bool
	// restartsSeen is the result of Restarts at the last call of endEpochAfterRestart.
	restartsSeen atomic.Int64
	// largestEntry is the size of the largest entry read so far, or 0 before the first read.
	largestEntry atomic.Int64
	// summarySize is the size of the last reply for a [Summary].
	summarySize atomic.Int64
}

// Stream returns the stream.
func (l *Log) Stream() keyspace.StreamName { return l.stream }

// op names a command on this stream for errors.
func (l *Log) op(op string) string { return op + " " + l.stream.String() }

// check rejects a malformed name, whose keys could be those of other streams.
func (l *Log) check(op string) error {
	if err := l.stream.Check(); err != nil {
		return badArgument(op, "stream", err.Error())
	}
	return nil
}
