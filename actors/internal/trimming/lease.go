// Package trimming elects one of the processes that have declared a stream. It archives and trims
// the stream, and fills its late streams. Two processes may do this at once without harm; the
// lease only saves work.
package trimming

import (
	"context"
	"crypto/rand"
	"time"
)

// LeaseTTL is how long the other processes wait if the holder dies. The holder renews its lease
// three times as often.
const LeaseTTL = 3 * time.Second

// LeaseLog keeps leases. *redislog.Log implements it.
type LeaseLog interface {
	AcquireLease(ctx context.Context, what, owner string, ttl time.Duration) (held bool, err error)
	ReleaseLease(ctx context.Context, what, owner string) error
}

// Lease is one actor's view of a lease. One goroutine uses it.
type Lease struct {
	log         LeaseLog
	what, owner string

	held  bool
	asked time.Time // when the server was asked last
}

// NewLease returns a lease that is not held yet.
func NewLease(log LeaseLog, what string) *Lease {
	return &Lease{log: log, what: what, owner: rand.Text()}
}

// Hold takes or renews the lease and reports whether this process holds it. It may be called
// often: it asks the server at most once in a third of TTL.
func (l *Lease) Hold(ctx context.Context) (held bool, err error) {
	if time.Since(l.asked) < LeaseTTL/3 {
		return l.held, nil
	}
	now := time.Now()
	held, err = l.log.AcquireLease(ctx, l.what, l.owner, LeaseTTL)
	if err == nil {
		l.held, l.asked = held, now
	}
	return held, err
}

// Release lets another process begin at once. It works although ctx has ended. If it fails,
// the lease ends by itself.
func (l *Lease) Release(ctx context.Context) {
	if !l.held {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = l.log.ReleaseLease(ctx, l.what, l.owner)
	l.held, l.asked = false, time.Time{}
}
