package trimming

import (
	"context"
	"crypto/rand"
	"time"
)

// LeaseTTL is how long a lease lasts without renewal, and therefore how long other processes wait
// if the holder dies.
const LeaseTTL = 3 * time.Second

// LeaseLog stores leases in Redis. *redislog.Log implements it.
type LeaseLog interface {
	AcquireLease(ctx context.Context, task, owner string, ttl time.Duration) (held bool, err error)
	ReleaseLease(ctx context.Context, task, owner string) error
}

// Lease selects one process to perform a task for a stream, such as archiving. A lease only avoids
// duplicate work, so the task must be safe even if two processes perform it concurrently. A Lease
// is not safe for concurrent use.
type Lease struct {
	log         LeaseLog
	task, owner string

	held      bool
	checkedAt time.Time // when the last successful request to Redis began
}

// NewLease returns a lease for the named task, without acquiring it.
func NewLease(log LeaseLog, task string) *Lease {
	return &Lease{log: log, task: task, owner: rand.Text()}
}

// Hold acquires or renews the lease, and reports whether this process holds it. Frequent calls are
// cheap, because the result is cached for a third of [LeaseTTL].
func (l *Lease) Hold(ctx context.Context) (held bool, err error) {
	if time.Since(l.checkedAt) < LeaseTTL/3 {
		return l.held, nil
	}
	now := time.Now()
	held, err = l.log.AcquireLease(ctx, l.task, l.owner, LeaseTTL)
	if err == nil {
		l.held, l.checkedAt = held, now
	}
	return held, err
}

// Release gives up the lease, so that another process need not wait for it to expire. Release works
// even if ctx has ended. It ignores errors, because the lease expires anyway.
func (l *Lease) Release(ctx context.Context) {
	if !l.held {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = l.log.ReleaseLease(ctx, l.task, l.owner)
	l.held, l.checkedAt = false, time.Time{}
}
