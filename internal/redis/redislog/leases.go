package redislog

import (
	"context"
	"time"

	"github.com/gomodule/redigo/redis"
)

// RecoveryLease names the lease that a process holds while it recovers or deletes a stream.
const RecoveryLease = "recovery"

// trimDelayLease names the lease of [Log.DelayTrims], which all processes share.
const trimDelayLease = "delaytrims"

// leaseGrace is how long a cancelled request for a lease still waits for its reply.
const leaseGrace = time.Second

// AcquireLease acquires or extends the named lease for ttl, and reports whether owner now holds it.
// It works at Redis's memory limit.
//
// A lease only avoids duplicate work. Its holder can stall for longer than ttl, so the work must
// remain correct if two processes do it concurrently.
//
// If ctx is cancelled during the request, AcquireLease waits up to a second for the reply. Otherwise a
// stopping caller would not know that it must release the lease, and the next process would have to wait.
func (l *Log) AcquireLease(ctx context.Context, name, owner string, ttl time.Duration) (held bool, err error) {
	ctx, cancel := withGrace(ctx)
	defer cancel()
	return query(ctx, l, "lease "+name, eval(leaseScript, []string{LeaseKey(l.stream, name)}, owner, millis(ttl)), redis.Bool)
}

// withGrace returns a context that ends leaseGrace after parent is cancelled, but no later than the
// parent's deadline. A parent that has already ended gets no grace period.
func withGrace(parent context.Context) (context.Context, context.CancelFunc) {
	if parent.Err() != nil {
		return parent, func() {}
	}
	detached, stopDeadline := context.WithoutCancel(parent), func() {}
	if deadline, ok := parent.Deadline(); ok {
		detached, stopDeadline = context.WithDeadline(detached, deadline)
	}
	ctx, cancel := context.WithCancelCause(detached)
	stopWatching := context.AfterFunc(parent, func() {
		time.AfterFunc(leaseGrace, func() { cancel(context.Cause(parent)) })
	})
	return ctx, func() {
		stopWatching()
		stopDeadline()
		cancel(nil)
	}
}

// ReleaseLease releases the named lease if owner holds it.
func (l *Log) ReleaseLease(ctx context.Context, name, owner string) error {
	return l.exec(ctx, "release lease "+name, eval(leaseScript, []string{LeaseKey(l.stream, name)}, owner, 0), nil)
}

// Leased reports whether anyone holds the named lease.
func (l *Log) Leased(ctx context.Context, name string) (bool, error) {
	return query(ctx, l, "check lease "+name, command{"EXISTS", LeaseKey(l.stream, name)}, redis.Bool)
}

// DelayTrims asks the archiver, in whichever process it runs, to skip its periodic trims for the
// duration d. It replaces any earlier request.
func (l *Log) DelayTrims(ctx context.Context, d time.Duration) error {
	_, err := l.AcquireLease(ctx, trimDelayLease, "any", d)
	return err
}

// TrimsDelayed reports whether a call of [Log.DelayTrims] is in effect.
func (l *Log) TrimsDelayed(ctx context.Context) (bool, error) { return l.Leased(ctx, trimDelayLease) }
