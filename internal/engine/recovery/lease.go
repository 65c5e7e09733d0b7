package recovery

import (
	"context"
	"sync"
	"time"

	"github.com/evtlog/evtlog/internal/engine/supervise"
)

const (
	// LeaseName names the lease that a process holds while it recovers a stream. Without the lease,
	// two processes could keep ending each other's epochs.
	LeaseName = "recovery"
	// leaseTTL is how long other processes wait if the holder dies.
	leaseTTL = 3 * time.Second
)

// holdLease acquires the lease, and renews it until release is called. It returns errTryAgain if
// another process holds the lease.
func (r *Recoverer) holdLease(ctx context.Context) (release func(), err error) {
	held, err := r.log.AcquireLease(ctx, LeaseName, r.leaseOwner, leaseTTL)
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
			_, _ = r.log.AcquireLease(ctx, LeaseName, r.leaseOwner, leaseTTL)
		}
	})
	return func() {
		stop()
		renewer.Wait()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_ = r.log.ReleaseLease(ctx, LeaseName, r.leaseOwner)
	}, nil
}
