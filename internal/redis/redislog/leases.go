package redislog

import (
	"context"
	"time"

	"github.com/gomodule/redigo/redis"
)

// RecoveryLease names the lease that a process holds while it recovers or deletes a stream.
const RecoveryLease = "recovery"

// AcquireLease acquires or extends the named lease for ttl, and reports whether owner now holds it.
// It works at Redis's memory limit.
//
// A lease only avoids duplicate work. Its holder can stall for longer than ttl, so the work must
// remain correct if two processes do it concurrently.
func (l *Log) AcquireLease(ctx context.Context, name, owner string, ttl time.Duration) (held bool, err error) {
	return query(ctx, l, "lease "+name, eval(leaseScript, []string{LeaseKey(l.stream, name)}, owner, millis(ttl)), redis.Bool)
}

// ReleaseLease releases the named lease if owner holds it.
func (l *Log) ReleaseLease(ctx context.Context, name, owner string) error {
	return l.exec(ctx, "release lease "+name, eval(leaseScript, []string{LeaseKey(l.stream, name)}, owner, 0), nil)
}

// Leased reports whether anyone holds the named lease.
func (l *Log) Leased(ctx context.Context, name string) (bool, error) {
	return query(ctx, l, "check lease "+name, command{"EXISTS", LeaseKey(l.stream, name)}, redis.Bool)
}
