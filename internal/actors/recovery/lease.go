package recovery

import (
	"context"
	"errors"

	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/lease"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// newLease returns the recovery lease for a new owner.
func newLease(log *redislog.Log) *lease.Lease {
	return lease.New(log.Lease(redislog.RecoveryLease), lease.Config{})
}

// Suspend waits for a running recovery, and keeps all processes from starting another until resume is
// called. Call Suspend before deleting a stream. Otherwise a recovery could restore the stream after it
// has been deleted from Redis, but before it has been deleted from the archive.
func (r *Recoverer) Suspend(ctx context.Context) (resume func(), err error) {
	for l := newLease(r.log); ; {
		resume, err = holdLease(ctx, l)
		if !errors.Is(err, errTryAgain) {
			return resume, err
		}
		if err := supervise.Wait(ctx, pollInterval); err != nil {
			return nil, err
		}
	}
}

// holdLease acquires the lease, and renews it until release is called. It returns errTryAgain if
// the lease has another owner. Without the lease, two processes could keep ending each other's epochs.
func holdLease(ctx context.Context, l *lease.Lease) (release func(), err error) {
	held, err := l.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	if !held {
		return nil, errTryAgain
	}
	return l.Keep(ctx), nil // recovery is correct even if a renewal fails
}
