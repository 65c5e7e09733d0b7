package redislog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/internal/redis/testclock"
	"github.com/evtlog/evtlog/keyspace"
)

// InProcessURL is the URL of a server that has no address, and that only Config.Dialer can reach.
const InProcessURL = redisconn.InProcessURL

// Config says how to reach Redis.
type Config = redisconn.Config

// DefaultURL is the URL of the zero [Config].
const DefaultURL = redisconn.DefaultURL

// Client sends commands to one Redis. It is safe for concurrent use.
type Client struct {
	conns *redisconn.Client
	clock *testclock.Clock
}

// Open connects, and returns once the server is usable: it has accepted the login, its version
// is supported, and its key {emq}:version names this wire format (a new server gets the key).
// ctx limits all of that.
//
// A [*evtlog.ConfigError] names a wrong field, a [*ConnError] an unreachable server, a
// [*ServerError] its rejection ([evtlog.ErrDenied] for a wrong password), a
// [*VersionError] a server that cannot be used, a [*FenceError]
// ([evtlog.ErrForeignFormat]) a server that belongs to another system.
func Open(ctx context.Context, cfg Config) (*Client, error) {
	conns, err := redisconn.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	c := &Client{conns: conns, clock: testclock.From(ctx)}
	if err := c.with(ctx, keyspace.VersionKey, "open", (*session).fence); err != nil {
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

// Addr returns the addresses in the URL, without credentials.
func (c *Client) Addr() string { return c.conns.Addr() }

// Close closes the pool. It closes no writer, reader or
// subscription. It may be called twice.
func (c *Client) Close() error { return c.conns.Close() }

// Clock returns the clock that the server shares with this process in package evtlogtest, and otherwise nil.
func (l *Log) Clock() *testclock.Clock { return l.c.clock }

// Log returns the handle of one stream. It costs nothing. A handle that is kept learns the size
// of the records, which saves round trips in later reads.
func (c *Client) Log(stream keyspace.StreamName) *Log { return &Log{c: c, stream: stream} }

// Restarts returns a number that changes with each start and failover of the server. As long as it
// stays the same, the server has lost nothing.
func (l *Log) Restarts() int64 { return l.c.conns.Restarts() }

// fence claims a server that has no fence key, and rejects one that belongs to
// another wire format.
func (s *session) fence() error {
	replies, err := s.pipeline(
		command{"SET", keyspace.VersionKey, keyspace.VersionValue, "NX"},
		command{"GET", keyspace.VersionKey},
	)
	if err != nil {
		return err
	}
	value, err := redis.String(replies[1], rejection(replies[1]))
	if errors.Is(err, redis.ErrNil) {
		// The key is missing, so the SET was rejected.
		err = rejection(replies[0])
		if err == nil {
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
		return &FenceError{Addr: s.Addr, Value: value}
	}
	return nil
}

// FenceError says that the server holds data of another wire format. It wraps
// [evtlog.ErrForeignFormat]. Point the program at another server or database.
type FenceError struct {
	// Addr is the server's address, Value what its key {emq}:version holds.
	Addr, Value string
}

// Error implements error.
func (e *FenceError) Error() string {
	return fmt.Sprintf("redislog: %s at %s is %q, not %q: the server belongs to another system; use another server or database", keyspace.VersionKey, e.Addr, e.Value, keyspace.VersionValue)
}

// Unwrap returns [evtlog.ErrForeignFormat].
func (e *FenceError) Unwrap() error { return evtlog.ErrForeignFormat }

// Log is one stream in Redis. It is safe for concurrent use. It implements
// logreader.Live.
type Log struct {
	c      *Client
	stream keyspace.StreamName
	// largest is the size of the largest entry that a page has had, 0 before the first one.
	largest atomic.Int64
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

// ServerInfo describes the server. A field is "" or -1 if the server does not report it to
// this user.
type ServerInfo struct {
	// Addr is the server's address, without credentials.
	Addr string
	// Version is such as "7.0.15" or "Valkey 9.1.0", Mode "standalone" or "cluster",
	// Role "master" or "slave".
	Version, Mode, Role string
	// InProcess is true for the stand-in, which has no version.
	InProcess bool
	// Replicas is the number of connected replicas.
	Replicas int64
	// AppendOnly and AppendFsync are the settings of the append-only file, Save
	// that of snapshots ("" is none or unknown).
	AppendOnly, AppendFsync, Save string
	// MaxMemory is the limit in bytes, 0 for none; MaxMemoryPolicy what happens
	// there.
	MaxMemory       int64
	MaxMemoryPolicy string
	// NodeBytes and NodeEntries are stream-node-max-bytes and -entries.
	NodeBytes, NodeEntries int64
	// Warnings name settings that can lose records, and how to correct them.
	Warnings []string
}

// serverSettings are the CONFIG parameters that matter here.
var serverSettings = []string{"appendonly", "appendfsync", "save", "maxmemory", "maxmemory-policy", "stream-node-max-bytes", "stream-node-max-entries"}

// Servers describes the server, or each one of a cluster that owns slots, with warnings about
// settings that can lose or corrupt streams. A rejected command leaves its fields unknown; the error is
// about the connection only.
func (c *Client) Servers(ctx context.Context) (list []ServerInfo, err error) {
	addrs, err := c.conns.Primaries(ctx)
	if err != nil {
		return nil, err
	}
	for _, addr := range addrs {
		err = c.conns.At(ctx, addr, "INFO", func(conn *redisconn.Conn) error {
			info, err := (&session{conn}).describe()
			info.Addr = addr
			list = append(list, info)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return list, nil
}

// describe asks one server.
func (s *session) describe() (ServerInfo, error) {
	cmds := []command{{"INFO", "server"}, {"INFO", "replication"}, {"INFO", "memory"}}
	for _, name := range serverSettings {
		cmds = append(cmds, command{"CONFIG", "GET", name})
	}
	replies, err := s.pipeline(cmds...)
	if err != nil {
		return ServerInfo{}, err
	}
	settings := map[string]string{}
	// Hosted servers often reject CONFIG. INFO has these two settings, too.
	memory := redisconn.InfoOf(replies[2])
	for setting, field := range map[string]string{"maxmemory": "maxmemory", "maxmemory-policy": "maxmemory_policy"} {
		settings[setting] = memory.Field(field)
	}
	for i, name := range serverSettings {
		if value, err := redis.String(flatMap(replies[3+i])[name], nil); err == nil {
			settings[name] = value
		}
	}
	return serverInfoOf(redisconn.InfoOf(replies[0]), redisconn.InfoOf(replies[1]), settings), nil
}

// Clock returns how far the clock of one of the Servers is ahead of this machine's, negative
// if it is behind; half of the round trip is the error.
func (c *Client) Clock(ctx context.Context, addr string) (ahead time.Duration, err error) {
	err = c.conns.At(ctx, addr, "TIME", func(conn *redisconn.Conn) error {
		began := time.Now()
		now, err := timeOf(conn.Do("TIME"))
		ahead = now.Sub(began.Add(time.Since(began) / 2))
		return err
	})
	return ahead, err
}

// Time returns the time of the server that has the stream.
func (l *Log) Time(ctx context.Context) (now time.Time, err error) {
	return query(ctx, l, "TIME", command{"TIME"}, timeOf)
}

// serverInfoOf joins the replies of one server.
func serverInfoOf(server, replication redisconn.Info, settings map[string]string) ServerInfo {
	info := ServerInfo{
		Version: server.Version(), Mode: server.Mode(), InProcess: server.Field("server_name") == "in-process",
		Role: replication.Field("role"), Replicas: number(replication.Field("connected_slaves")),
		AppendOnly: settings["appendonly"], AppendFsync: settings["appendfsync"], Save: settings["save"],
		MaxMemory: number(settings["maxmemory"]), MaxMemoryPolicy: settings["maxmemory-policy"],
		NodeBytes: number(settings["stream-node-max-bytes"]), NodeEntries: number(settings["stream-node-max-entries"]),
	}
	info.Warnings = warnings(info)
	return info
}

func number(s string) int64 {
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// The smallest node settings that are not warned about. Redis' defaults are 4096
// bytes and 100 entries; 0 is no limit.
const (
	minNodeBytes   = 1024
	minNodeEntries = 10
)

// warnings is the table of settings that endanger a log.
func warnings(i ServerInfo) []string {
	var list []string
	for _, row := range []struct {
		bad  bool
		text string
	}{
		{i.Version == "" && !i.InProcess, "the server does not report its version: check that it is Redis 7.0.5 or later, or Valkey"},
		{i.Role == "slave", "the server is a replica: appends are rejected there, point the URL at the primary"},
		{i.AppendOnly == "no" && i.Save == "", "nothing is persisted: a restart of the server loses what is not archived; set appendonly yes"},
		{strings.HasPrefix(i.MaxMemoryPolicy, "allkeys-") && i.MaxMemory != 0, fmt.Sprintf("maxmemory-policy %s evicts whole streams with their groups: set noeviction", i.MaxMemoryPolicy)},
		{strings.HasPrefix(i.MaxMemoryPolicy, "volatile-") && i.MaxMemory != 0, fmt.Sprintf("maxmemory-policy %s evicts leases, and two members may then hold one name: set noeviction", i.MaxMemoryPolicy)},
		{i.NodeBytes > 0 && i.NodeBytes < minNodeBytes, fmt.Sprintf("stream-node-max-bytes %d is too small and can abort the server: set 4096 or more", i.NodeBytes)},
		{i.NodeEntries > 0 && i.NodeEntries < minNodeEntries, fmt.Sprintf("stream-node-max-entries %d makes streams slow and large: set 100", i.NodeEntries)},
	} {
		if row.bad {
			list = append(list, row.text)
		}
	}
	return list
}

// Streams lists the streams of a queue, or all streams if queue is "", in order. It lists dead
// streams, and none of evtlog's other keys. It scans whole databases without blocking
// them; a stream made or deleted meanwhile may or may not be listed.
func (c *Client) Streams(ctx context.Context, queue string) ([]evtlog.StreamName, error) {
	pattern, servers := "*", c.conns.Primaries
	if queue != "" {
		if err := keyspace.CheckQueue(queue); err != nil {
			return nil, err
		}
		prefix := keyspace.StreamPrefix(queue)
		pattern = escapeGlob(prefix) + "*"
		servers = func(ctx context.Context) ([]string, error) {
			addr, err := c.locate(ctx, prefix)
			return []string{addr}, err
		}
	}
	addrs, err := servers(ctx)
	if err != nil {
		return nil, err
	}
	var names []evtlog.StreamName
	for _, addr := range addrs {
		keys, err := c.scan(ctx, addr, pattern, "TYPE", "stream")
		if err != nil {
			return nil, err
		}
		for _, key := range keys {
			if s, ok := keyspace.StreamOf(key); ok && (!s.Adopted() || c.mayUse(ctx, key)) {
				names = append(names, s)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// mayUse reports whether the user's ACL allows a key. SCAN also lists those that it does not.
func (c *Client) mayUse(ctx context.Context, key string) bool {
	_, err := c.locate(ctx, key)
	return !errors.Is(err, evtlog.ErrDenied)
}

// locate returns the server that has a key now. SCAN needs it: a server that has handed the
// slot over does not reject a SCAN, it finds nothing.
func (c *Client) locate(ctx context.Context, key string) (addr string, err error) {
	err = c.with(ctx, key, "EXISTS", func(s *session) error {
		addr = s.Addr
		_, err := s.do(command{"EXISTS", key})
		return err
	})
	return addr, err
}

// scan lists the keys of one server that match a pattern. Some may come twice.
func (c *Client) scan(ctx context.Context, addr, pattern string, filter ...any) (keys []string, err error) {
	op := "SCAN " + pattern
	for cursor := "0"; ; {
		args := append([]any{cursor, "MATCH", pattern, "COUNT", 1000}, filter...)
		err := c.conns.At(ctx, addr, op, func(conn *redisconn.Conn) error {
			var found []string
			reply, err := conn.Do("SCAN", args...)
			if err != nil {
				return err
			}
			err = scan(reply, &cursor, &found)
			keys = append(keys, found...)
			return err
		})
		if err != nil || cursor == "0" {
			return keys, err
		}
	}
}

// escapeGlob makes a MATCH pattern that matches s alone. The braces of a hash tag
// have no meaning in it.
func escapeGlob(s string) string {
	return strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`, `]`, `\]`).Replace(s)
}

// The bounds of MemoryShare.
const minShare, maxShare = 512 << 10, 32 << 20

// MemoryShare returns how many bytes of records may stay in Redis beside those that the retention
// policy keeps: in one dead stream, or pending for one member. It is a sixteenth of the server's
// maxmemory, from 512 KiB to 32 MiB, and 32 MiB if the server shows no limit.
func (l *Log) MemoryShare(ctx context.Context) (bytes int, err error) {
	limit, err := l.MaxMemory(ctx)
	if err != nil {
		return 0, err
	}
	if limit == 0 {
		return maxShare, nil
	}
	return int(min(max(limit/16, minShare), maxShare)), nil
}

// MaxMemory returns the server's memory limit in bytes. It returns 0 if the server has none, or rejects INFO.
func (l *Log) MaxMemory(ctx context.Context) (bytes int64, err error) {
	err = l.with(ctx, "INFO memory", func(s *session) error {
		replies, err := s.pipeline(command{"INFO", "memory"})
		if err != nil {
			return err
		}
		bytes = number(redisconn.InfoOf(replies[0]).Field("maxmemory"))
		return nil
	})
	return bytes, err
}

// The errors of connections, so that callers need only this package.
type (
	// ServerError is a command that the server has rejected.
	ServerError = redisconn.ServerError
	// ConnError is a connection that has failed.
	ConnError = redisconn.ConnError
	// VersionError is a server that is too old.
	VersionError = redisconn.VersionError

	protocolError = redisconn.ProtocolError
)

// The results of [Classify]; see [redisconn.Class].
const (
	Transient    = redisconn.Transient
	BackPressure = redisconn.Backpressure
	Topology     = redisconn.Topology
	Terminal     = redisconn.Terminal
	Caller       = redisconn.Caller
)

// Classify returns the class of an error of this package, 0 for nil. A [*ConnError]
// is Transient unless a rejection is behind it. Errors that are not known here (a
// cancelled context, a network error) are Transient.
func Classify(err error) redisconn.Class {
	if err == nil {
		return 0
	}
	var (
		server  *ServerError // also behind a connection that was dropped because of it
		config  *evtlog.ConfigError
		version *VersionError
		name    *keyspace.NameError
		arg     *ArgumentError
	)
	switch {
	case errors.As(err, &server):
		return server.Class
	case errors.As(err, &config), errors.As(err, &version), errors.Is(err, evtlog.ErrForeignFormat):
		return Terminal
	case errors.As(err, &name), errors.As(err, &arg), errors.Is(err, evtlog.ErrNonMonotonic),
		errors.Is(err, evtlog.ErrBadField), errors.Is(err, evtlog.ErrTooLarge), errors.Is(err, evtlog.ErrBadWindow):
		return Caller
	}
	return Transient
}

// ArgumentError is a request that was rejected before anything was sent.
type ArgumentError struct {
	// Op is the method, Name the argument, Reason the rule it breaks.
	Op, Name, Reason string
}

// Error implements error.
func (e *ArgumentError) Error() string {
	return fmt.Sprintf("redislog: %s: %s rejected: %s", e.Op, e.Name, e.Reason)
}

func badArgument(op, name, reason string) error {
	return &ArgumentError{Op: op, Name: name, Reason: reason}
}
