package recovery

import (
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"time"

	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// leaseTTL is how long other processes wait if the holder of the lease dies.
const leaseTTL = 3 * time.Second

// Suspend waits for a running recovery, and keeps all processes from starting another until resume is
// called. Call Suspend before deleting a stream. Otherwise a recovery could restore the stream after it
// has been deleted from Redis, but before it has been deleted from the archive.
func (r *Recoverer) Suspend(ctx context.Context) (resume func(), err error) {
	for owner := rand.Text(); ; {
		resume, err = r.holdLease(ctx, owner)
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
func (r *Recoverer) holdLease(ctx context.Context, owner string) (release func(), err error) {
	held, err := r.log.AcquireLease(ctx, redislog.RecoveryLease, owner, leaseTTL)
	if err != nil {
		return nil, err
	}
	if !held {
		return nil, errTryAgain
	}
	// Errors are ignored from here on, because recovery is correct even without the lease.
	renewing, stop := context.WithCancel(ctx)
	var renewer sync.WaitGroup
	renewer.Go(func() {
		for supervise.Wait(renewing, leaseTTL/3) == nil {
			_, _ = r.log.AcquireLease(ctx, redislog.RecoveryLease, owner, leaseTTL)
		}
	})
	return func() {
		stop()
		renewer.Wait()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_ = r.log.ReleaseLease(ctx, redislog.RecoveryLease, owner)
	}, nil
}
