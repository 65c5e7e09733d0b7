package redislog

import (
	"context"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"
)

// AcquireLease takes the lease on what for owner until ttl has passed, or extends it if
// owner holds it already. held reports whether owner holds it now. It works at the
// server's memory limit.
//
// A lease keeps two processes from doing the same work at once. It does not make the work
// safe to be done twice: its holder can be slower than ttl.
func (l *Log) AcquireLease(ctx context.Context, what, owner string, ttl time.Duration) (held bool, err error) {
	return query(ctx, l, "lease "+what, eval(leaseScript, []string{l.stream.Lease(what)}, owner, millis(ttl)), redis.Bool)
}

// ReleaseLease ends the lease on what if owner holds it.
func (l *Log) ReleaseLease(ctx context.Context, what, owner string) error {
	return l.ask(ctx, "release lease "+what, eval(leaseScript, []string{l.stream.Lease(what)}, owner, 0), nil)
}

// ReleaseAllLeases ends the leases of all streams, whichever process holds them. It is for a single
// server whose owner has crashed.
func (c *Client) ReleaseAllLeases(ctx context.Context) error {
	streams, err := c.Streams(ctx, "")
	if err != nil {
		return err
	}
	keys, err := c.scan(ctx, c.Addr(), "emq:*:lease:*", "TYPE", "string")
	if err != nil {
		return err
	}
	for _, stream := range streams {
		for _, key := range keys {
			if !strings.HasPrefix(key, stream.Lease("")) {
				continue
			}
			if err := c.Log(stream).ask(ctx, "release a lease", command{"DEL", key}, nil); err != nil {
				return err
			}
		}
	}
	return nil
}

// Leased reports whether any owner holds the lease on what.
func (l *Log) Leased(ctx context.Context, what string) (bool, error) {
	return query(ctx, l, "check lease "+what, command{"EXISTS", l.stream.Lease(what)}, redis.Bool)
}
