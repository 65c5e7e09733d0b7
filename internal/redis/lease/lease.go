// Package lease lets one process at a time own something, such as the archiving of a stream or the name of a
// consumer. A lease ends by itself unless its holder renews it, so another process takes over after a crash.
//
// A holder can stall for longer than the lease lasts, and Redis can lose a lease. Whatever a lease protects
// must therefore stay correct if two processes briefly believe that they hold it.
//
// There are three ways to keep a [Lease]:
//
//   - Periodic work calls [Lease.Hold] before each step.
//   - One long operation calls [Lease.Acquire], and then [Lease.Keep].
//   - A holder that must notice an interruption calls [Lease.Acquire] once and [Lease.Renew] periodically, and
//     checks [Lease.Valid] before it acts.
package lease

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// DefaultTTL is the default of [Config.TTL].
const DefaultTTL = 3 * time.Second

// ErrLost is returned by [Lease.Renew] if another owner may have held the lease. Discard whatever depended on
// the lease before acquiring it again.
var ErrLost = errors.New("the lease has expired or has another owner")

// Store records the owner of one lease. *redislog.StoredLease implements it.
type Store interface {
	// Acquire makes owner the holder for ttl from now, unless the lease has another holder.
	Acquire(ctx context.Context, owner string, ttl time.Duration) (held bool, err error)
	// Release ends the lease if owner holds it.
	Release(ctx context.Context, owner string) error
}

// Config contains the settings of a [Lease].
type Config struct {
	// Owner identifies the holder in the store. The default is a random token.
	Owner string
	// TTL is how long the lease lasts without a renewal, and therefore how long other processes wait if the
	// holder dies. The default is [DefaultTTL].
	TTL time.Duration
	// ReleaseTimeout limits [Lease.Release]. The default is one second.
	ReleaseTimeout time.Duration
}

// Lease is one owner's view of a lease. It is safe for concurrent use.
type Lease struct {
	store     Store
	cfg       Config
	last      atomic.Pointer[answer]
	requested atomic.Bool
}

// answer is the store's reply to a request. The zero value is a refusal that is long out of date.
type answer struct {
	held bool
	// asked is when the request began. Counted from then, the lease ends here before it ends in the store.
	asked time.Time
}

// New returns a lease, without acquiring it.
func New(store Store, cfg Config) *Lease {
	cfg.Owner = cmp.Or(cfg.Owner, rand.Text())
	cfg.TTL = cmp.Or(cfg.TTL, DefaultTTL)
	cfg.ReleaseTimeout = cmp.Or(cfg.ReleaseTimeout, time.Second)
	l := &Lease{store: store, cfg: cfg}
	l.last.Store(&answer{})
	return l
}

// Owner returns [Config.Owner].
func (l *Lease) Owner() string { return l.cfg.Owner }

// RenewInterval returns the time between two renewals. It is a third of the TTL, so that one may fail.
func (l *Lease) RenewInterval() time.Duration { return l.cfg.TTL / 3 }

// Requested reports whether the store was asked for the lease since the last [Lease.Release]. Even a request
// that failed may have acquired the lease.
func (l *Lease) Requested() bool { return l.requested.Load() }

// Valid reports whether the lease is held at the time now. It does not ask the store, so a process that was
// frozen detects the loss with its own clock.
func (l *Lease) Valid(now time.Time) bool {
	last := l.last.Load()
	return last.held && now.Sub(last.asked) < l.cfg.TTL
}

// Acquire takes or extends the lease. held is false if it has another owner.
func (l *Lease) Acquire(ctx context.Context) (held bool, err error) {
	l.requested.Store(true)
	asked := time.Now()
	held, err = l.store.Acquire(ctx, l.cfg.Owner, l.cfg.TTL)
	if err != nil {
		return false, err
	}
	l.last.Store(&answer{held, asked})
	return held, nil
}

// Hold is like [Lease.Acquire], but repeats the last answer for one renewal interval, so frequent calls are cheap.
func (l *Lease) Hold(ctx context.Context) (held bool, err error) {
	if last := l.last.Load(); time.Since(last.asked) < l.RenewInterval() {
		return last.held, nil
	}
	return l.Acquire(ctx)
}

// Renew extends a valid lease. It returns [ErrLost] if the lease has another owner, or ends before the store
// replies. Another process may then have held the lease, even if it is free again. After any other error, the
// lease stays valid for the rest of its TTL.
func (l *Lease) Renew(ctx context.Context) error {
	last, asked := l.last.Load(), time.Now()
	if !l.Valid(asked) {
		return ErrLost
	}
	end := last.asked.Add(l.cfg.TTL)
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	held, err := l.store.Acquire(ctx, l.cfg.Owner, l.cfg.TTL)
	isInTime := time.Now().Before(end)
	if err != nil && isInTime {
		return err
	}
	if !held || !isInTime {
		l.last.Store(&answer{})
		return ErrLost
	}
	l.last.CompareAndSwap(last, &answer{true, asked}) // a concurrent loss or release must not be overwritten
	return nil
}

// Keep acquires the lease again in each renewal interval until ctx ends, and ignores failures. The caller must
// call release, which stops the renewals and releases the lease.
func (l *Lease) Keep(ctx context.Context) (release func()) {
	renewing, stop := context.WithCancel(ctx)
	var renewer sync.WaitGroup
	renewer.Go(func() {
		for {
			select {
			case <-renewing.Done():
				return
			case <-time.After(l.RenewInterval()):
				_, _ = l.Acquire(ctx) // stop does not interrupt the request, which could then arrive after the release
			}
		}
	})
	return func() {
		stop()
		renewer.Wait()
		l.Release(ctx)
	}
}

// Release gives up the lease, so that another process need not wait for it to expire. Release works even if
// ctx has ended. It ignores errors, because the lease expires anyway.
func (l *Lease) Release(ctx context.Context) {
	requested := l.requested.Swap(false)
	if !requested {
		return
	}
	l.last.Store(&answer{})
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), l.cfg.ReleaseTimeout)
	defer cancel()
	_ = l.store.Release(ctx, l.cfg.Owner)
}
