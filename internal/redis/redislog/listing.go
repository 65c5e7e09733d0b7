package redislog

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// Streams returns the sorted names of a queue's streams, including dead-letter streams, or of all
// streams if queue is empty. It uses SCAN, so it may miss a stream that is created concurrently.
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

// mayUse reports whether the ACL allows access to a key. SCAN lists forbidden keys too.
func (c *Client) mayUse(ctx context.Context, key string) bool {
	_, err := c.locate(ctx, key)
	return !errors.Is(err, evtlog.ErrDenied)
}

// locate returns the address of the server that owns a key, confirmed by a command on that key.
// SCAN is never redirected, so it would silently find nothing on the slot's former owner.
func (c *Client) locate(ctx context.Context, key string) (addr string, err error) {
	err = c.with(ctx, key, "EXISTS", func(s *session) error {
		addr = s.Addr
		_, err := s.do(command{"EXISTS", key})
		return err
	})
	return addr, err
}

// scan lists the keys on one server that match a pattern, possibly with duplicates.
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
		if err != nil {
			return keys, err
		}
		if cursor == "0" {
			return keys, nil
		}
	}
}

// escapeGlob makes a MATCH pattern that matches s alone. The braces of a hash tag
// have no meaning in it.
func escapeGlob(s string) string {
	return strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`, `]`, `\]`).Replace(s)
}
