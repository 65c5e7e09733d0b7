package redislog

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/internal/redis/redisconn"
)

// These are the bounds of [Log.MemoryShare].
const minShare, maxShare = 512 << 10, 32 << 20

// MemoryShare returns how many bytes one dead-letter stream, or one consumer's pending records, may
// occupy in Redis. It is a sixteenth of maxmemory, clamped to between 512 KiB and 32 MiB, or 32 MiB
// if there is no limit.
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

// ServerInfo describes the server. A field is "" or -1 if the server does not report it to
// this user.
type ServerInfo struct {
	// Addr is the server's address, without credentials.
	Addr string
	// Version is such as "7.0.15" or "Valkey 9.1.0", Mode "standalone" or "cluster",
	// Role "master" or "slave".
	Version, Mode, Role string
	// InProcess is true for the in-process Redis, which has no version.
	InProcess bool
	// HidesReplicationID is true if INFO omits the ID that reveals restarts and failovers.
	HidesReplicationID bool
	// Replicas is the number of connected replicas.
	Replicas int64
	// AppendOnly and AppendFsync are the settings of the append-only file, Save
	// that of snapshots ("" is none or unknown).
	AppendOnly, AppendFsync, Save string
	// MaxMemory is the memory limit in bytes, or 0 for none, and MaxMemoryPolicy is the eviction
	// policy.
	MaxMemory       int64
	MaxMemoryPolicy string
	// NodeBytes and NodeEntries are stream-node-max-bytes and -entries.
	NodeBytes, NodeEntries int64
	// Warnings name settings that can lose records, and how to correct them.
	Warnings []string
}

// Evicts reports whether the server is known to evict keys when it is full.
func (i ServerInfo) Evicts() bool {
	return i.MaxMemory != 0 && i.MaxMemoryPolicy != "" && i.MaxMemoryPolicy != "noeviction"
}

// serverSettings are the CONFIG parameters that matter here.
var serverSettings = []string{"appendonly", "appendfsync", "save", "maxmemory", "maxmemory-policy", "stream-node-max-bytes", "stream-node-max-entries"}

// Servers describes each primary, with warnings about settings that endanger streams. If a server
// rejects a command, the corresponding fields remain unknown. Only connection failures are errors.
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

// Clock returns how far the clock of the server at addr is ahead of the local clock. The result is
// accurate to half of a round trip.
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
		HidesReplicationID: replication.Field("master_replid") == "",
		AppendOnly:         settings["appendonly"], AppendFsync: settings["appendfsync"], Save: settings["save"],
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

// warnings returns a message for each setting that can lose or corrupt records.
func warnings(i ServerInfo) []string {
	var list []string
	for _, row := range []struct {
		bad  bool
		text string
	}{
		{i.Version == "" && !i.InProcess, "the server does not report its version; check that it is Redis 7.0.5 or later, or Valkey"},
		{i.Role == "slave", "the server is a replica and rejects appends; point the URL at the primary"},
		{i.AppendOnly == "no" && i.Save == "", "persistence is disabled, so a Redis restart loses all unarchived records; set appendonly yes"},
		{strings.HasPrefix(i.MaxMemoryPolicy, "allkeys-") && i.MaxMemory != 0, fmt.Sprintf("maxmemory-policy %s can evict whole streams and their groups; set noeviction", i.MaxMemoryPolicy)},
		{strings.HasPrefix(i.MaxMemoryPolicy, "volatile-") && i.MaxMemory != 0, fmt.Sprintf("maxmemory-policy %s can evict idempotency keys and leases, so a retry can be stored twice; set noeviction", i.MaxMemoryPolicy)},
		{i.NodeBytes > 0 && i.NodeBytes < minNodeBytes, fmt.Sprintf("stream-node-max-bytes %d is too small and can crash the server; set 4096 or more", i.NodeBytes)},
		{i.NodeEntries > 0 && i.NodeEntries < minNodeEntries, fmt.Sprintf("stream-node-max-entries %d makes streams slow and large; set 100", i.NodeEntries)},
	} {
		if row.bad {
			list = append(list, row.text)
		}
	}
	return list
}
