package redislog

import (
	"context"
	"strconv"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// Memory describes the memory of the in-process Redis at one moment.
type Memory struct {
	// Used is the size of all data in bytes. Limit is the server's limit for it, or 0 for none.
	Used, Limit int64
	// Live and CatchUp list the live streams and the catch-up streams that contain records.
	Live, CatchUp []StreamMemory
	// IdempotencyKeys is the size in bytes of each stream's idempotency keys.
	IdempotencyKeys map[evtlog.StreamName]int64
}

// StreamMemory describes the memory of a live stream or a catch-up stream.
type StreamMemory struct {
	Stream evtlog.StreamName
	// Group is the group of a catch-up stream, and "" for a live stream.
	Group string
	// Bytes is the size of the records.
	Bytes int64
	// Median is the last record of the older half.
	Median evtid.ID
}

// Memory measures the in-process Redis. Other servers do not list their streams.
func (c *Client) Memory(ctx context.Context) (m Memory, err error) {
	err = c.with(ctx, "", "INFO memory", command{"INFO", "memory", "streams"}.then(func(reply any) error {
		info := redisconn.InfoOf(reply)
		m = Memory{Used: number(info.Field("used_memory")), Limit: number(info.Field("maxmemory")), IdempotencyKeys: map[evtlog.StreamName]int64{}}
		for line := range strings.SplitSeq(string(info), "\r\n") {
			m.addIdempotencyKeys(line)
			if err := m.addStream(line); err != nil {
				return err
			}
		}
		return nil
	}))
	return m, err
}

// addIdempotencyKeys decodes the line "once:<bytes> <quoted prefix>". It ignores other lines.
func (m *Memory) addIdempotencyKeys(line string) {
	rest, found := strings.CutPrefix(line, "once:")
	if !found {
		return
	}
	bytes, quoted, _ := strings.Cut(rest, " ")
	prefix, _ := strconv.Unquote(quoted)
	name, _ := keyspace.StreamOf(prefix) // the prefix of an adopted stream is not its key, but contains its name
	if name.Check() == nil && name.Prefix() == prefix+":" {
		m.IdempotencyKeys[name] = number(bytes)
	}
}

// addStream decodes the line "stream:<bytes> <median> <key>". It ignores other lines, and other kinds of streams.
func (m *Memory) addStream(line string) error {
	rest, isStream := strings.CutPrefix(line, "stream:")
	if !isStream {
		return nil
	}
	bytes, rest, _ := strings.Cut(rest, " ")
	entry, key, _ := strings.Cut(rest, " ")
	median, err := idAtOrBelow(entry)
	if err != nil {
		return err
	}
	if name, ok := keyspace.StreamOf(key); ok {
		m.Live = append(m.Live, StreamMemory{Stream: name, Bytes: number(bytes), Median: median})
	} else if name, group, ok := catchUpStreamOf(key); ok {
		m.CatchUp = append(m.CatchUp, StreamMemory{Stream: name, Group: group, Bytes: number(bytes), Median: median})
	}
	return nil
}

// catchUpStreamOf is the inverse of [keyspace.StreamName.CatchUpStream].
func catchUpStreamOf(key string) (name evtlog.StreamName, group string, ok bool) {
	const separator = ":late:"
	i := strings.LastIndex(key, separator)
	if i < 0 {
		return "", "", false
	}
	name, _ = keyspace.StreamOf(key[:i]) // the prefix of an adopted stream is not its key, but contains its name
	group = key[i+len(separator):]
	return name, group, name.Check() == nil && keyspace.CheckGroup(group) == nil && name.CatchUpStream(group) == key
}

// PruneCatchUp removes the acknowledged records from a group's catch-up stream. It works at Redis's memory limit.
func (g *Group) PruneCatchUp(ctx context.Context) error {
	return g.log.exec(ctx, "prune "+g.name, eval(pruneScript, memberKeys(g.log.stream, g.name), g.name), nil)
}

// EvictUnread removes the unread records from a group's catch-up stream, which is later refilled from the archive.
func (g *Group) EvictUnread(ctx context.Context) error {
	_, err := g.dropUnread(ctx, evtid.Max)
	return err
}
