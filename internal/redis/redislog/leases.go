package redislog

import (
	"context"
	"time"

	"github.com/gomodule/redigo/redis"
)

// ArchiveLease names the lease of the process that archives a stream.
const ArchiveLease = "archive"

// CatchUpLease names the lease of the process that fills a stream's catch-up streams.
const CatchUpLease = "late"

// RecoveryLease names the lease that a process holds while it recovers or deletes a stream.
const RecoveryLease = "recovery"

// trimDelayLease names the lease of [Log.DelayTrims], which all processes share.
const trimDelayLease = "delaytrims"

// leaseGrace is how long a cancelled request for a lease still waits for its reply.
const leaseGrace = time.Second

// StoredLease is the Redis key of one of a stream's leases. Pass it to [lease.New] to hold the lease over time.
type StoredLease struct {
	log  *Log
	name string
}

// Lease returns a handle for the named lease, without contacting Redis.
func (l *Log) Lease(name string) *StoredLease { return &StoredLease{log: l, name: name} }

func (s *StoredLease) key() string { return LeaseKey(s.log.stream, s.name) }

// Acquire acquires or extends the lease for ttl, and reports whether owner now holds it. It works at
// Redis's memory limit.
//
// If ctx is cancelled during the request, Acquire waits up to a second for the reply. Otherwise a
// stopping caller would not know that it must release the lease, and the next process would have to wait.
func (s *StoredLease) Acquire(ctx context.Context, owner string, ttl time.Duration) (held bool, err error) {
	ctx, cancel := withGrace(ctx)
	defer cancel()
	return query(ctx, s.log, "lease "+s.name, eval(leaseScript, []string{s.key()}, owner, millis(ttl)), redis.Bool)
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

// Release releases the lease if owner holds it.
func (s *StoredLease) Release(ctx context.Context, owner string) error {
	return s.log.exec(ctx, "release lease "+s.name, eval(leaseScript, []string{s.key()}, owner, 0), nil)
}

// Exists reports whether anyone holds the lease.
func (s *StoredLease) Exists(ctx context.Context) (bool, error) {
	return query(ctx, s.log, "check lease "+s.name, command{"EXISTS", s.key()}, redis.Bool)
}

// DelayTrims asks the archiver, in whichever process it runs, to skip its periodic trims for the
// duration d. It replaces any earlier request.
func (l *Log) DelayTrims(ctx context.Context, d time.Duration) error {
	_, err := l.Lease(trimDelayLease).Acquire(ctx, "any", d)
	return err
}

// TrimsDelayed reports whether a call of [Log.DelayTrims] is in effect.
func (l *Log) TrimsDelayed(ctx context.Context) (bool, error) {
	return l.Lease(trimDelayLease).Exists(ctx)
}
