package redislog

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/keyspace"
)

// AcquireLease takes the lease on what for owner until ttl has passed, or extends it if
// owner holds it already. held reports whether owner holds it now. It works at the
// server's memory limit.
//
// A lease only saves work. Its holder can be slower than ttl, so the work must still be safe
// if two processes do it at once.
func (l *Log) AcquireLease(ctx context.Context, what, owner string, ttl time.Duration) (held bool, err error) {
	return query(ctx, l, "lease "+what, eval(leaseScript, []string{l.stream.Lease(what)}, owner, millis(ttl)), redis.Bool)
}

// ReleaseLease ends the lease on what if owner holds it.
func (l *Log) ReleaseLease(ctx context.Context, what, owner string) error {
	return l.ask(ctx, "release lease "+what, eval(leaseScript, []string{l.stream.Lease(what)}, owner, 0), nil)
}

// Leased reports whether any owner holds the lease on what.
func (l *Log) Leased(ctx context.Context, what string) (bool, error) {
	return query(ctx, l, "check lease "+what, command{"EXISTS", l.stream.Lease(what)}, redis.Bool)
}

const (
	// numberTerm is for how long a writer number is taken. It is renewed long before.
	numberTerm = 30 * time.Second
	// numberMargin is how far ahead of the clock ids may be minted: a number is renewed
	// if its term ends sooner.
	numberMargin = time.Second
)

// ErrNoWriterNumber is returned if all 1,024 writer numbers of the server are taken. A number is
// free again 30 seconds after a crash of its process, so try again
// later, or let fewer processes append.
var ErrNoWriterNumber = errors.New("no writer number is free")

// WriterNumber is the number under which a process mints ids, 0..evtid.MaxNode. The
// server keeps a table of them, {emq}:writers, so that no two processes have the same
// one. All publishers of a process share a WriterNumber. It is safe for concurrent use.
type WriterNumber struct {
	c *Client
	// fixed is a number that was set by hand, 0 for none.
	fixed int
	held  atomic.Pointer[term]
	mu    sync.Mutex // one renewal at a time
}

// term is a number and the Unix milliseconds that may be minted under it.
type term struct {
	number      int
	first, last int64
}

// TakeWriterNumber takes a free number, or fixed unless that is 0. A fixed number is
// marked as taken, so that no other process gets it as a free one. Use it in one process
// only. If no number is free, the error is ErrNoWriterNumber. It works at the server's memory limit.
func (c *Client) TakeWriterNumber(ctx context.Context, fixed int) (*WriterNumber, error) {
	if fixed < 0 || fixed > evtid.MaxNode {
		return nil, &evtid.NodeError{Node: fixed}
	}
	n := &WriterNumber{c: c, fixed: fixed}
	return n, n.Renew(ctx)
}

// Reserve returns the number, and the first Unix millisecond not before now that may
// be minted under it. ok is false if the number must be renewed first.
func (n *WriterNumber) Reserve(now int64) (number int, from int64, ok bool) {
	t := n.held.Load()
	return t.number, max(now, t.first), now+numberMargin.Milliseconds() <= t.last
}

// Number returns the number.
func (n *WriterNumber) Number() int { return n.held.Load().number }

// Renew extends the term to 30 seconds from now. If another process has taken the
// number in the meantime, or the server has lost its table, it takes another one.
func (n *WriterNumber) Renew(ctx context.Context) error { return n.take(ctx, numberTerm) }

// Release gives the number back at a clean end. Nothing may be minted after it.
func (n *WriterNumber) Release(ctx context.Context) error { return n.take(ctx, numberMargin) }

func (n *WriterNumber) take(ctx context.Context, length time.Duration) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	number, last := "", ""
	held := n.held.Load()
	switch {
	case n.fixed != 0:
		number = strconv.Itoa(n.fixed)
	case held != nil:
		number, last = strconv.Itoa(held.number), strconv.FormatInt(held.last, 10)
	}
	cmd := command{writerNumberScript, 1, keyspace.WritersKey, evtid.MaxNode + 1, length.Milliseconds(), number, last}
	return n.c.with(ctx, keyspace.VersionKey, "take a writer number", cmd.then(func(reply any) error {
		if reply == nil {
			return fmt.Errorf("redislog: %w at %s", ErrNoWriterNumber, n.c.Addr())
		}
		var t term
		if err := scan(reply, &t.number, &t.last, &t.first); err != nil {
			return err
		}
		t.first++ // the reply has the last millisecond of the previous holder
		if held != nil && held.number == t.number {
			t.first = max(t.first, held.first)
		}
		n.held.Store(&t)
		return nil
	}))
}
