package redislog

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/lease"
	"github.com/evtlog/evtlog/keyspace"
)

const (
	// numberTTL is how long a writer number is leased.
	numberTTL = 30 * time.Second
	// numberMargin is how far ahead of the clock IDs may be generated. The lease must last at least
	// that much longer.
	numberMargin = time.Second
)

// ErrNoWriterNumber is returned if all 1,023 writer numbers of the server are taken. A number is
// free again 30 seconds after a crash of its process, so try again
// later, or let fewer processes append.
var ErrNoWriterNumber = errors.New("all writer numbers are in use")

// WriterNumber is a process's lease on a number from 1 to evtid.MaxNode. The number is part of
// every ID that the process generates, so two processes do not generate the same ID while Redis keeps
// the leases in {emq}:writers. The number 0 is left to the IDs that Redis generates for other clients.
// A WriterNumber is safe for concurrent use.
type WriterNumber struct {
	// Lease keeps the number. Acquire it in each renewal interval, and release it during a clean shutdown,
	// after which no ID may be generated.
	Lease *lease.Lease
	store *numberStore
}

// numberStore is the [lease.Store] of a writer number. Unlike a [StoredLease], it grants a range of timestamps,
// which Redis must remember after the lease has ended, so that the next holder's IDs lie above that range.
// The end of the range identifies the holder, so the store ignores the owner's token.
type numberStore struct {
	c *Client
	// fixed is the configured number, or 0 if any free number will do.
	fixed int
	held  atomic.Pointer[numberRange]
	mu    sync.Mutex // one renewal at a time
}

// numberRange allows IDs with this number and a timestamp from first to last, in Unix milliseconds.
type numberRange struct {
	number      int
	first, last int64
}

// TakeWriterNumber leases a free number, or returns [ErrNoWriterNumber]. If fixed is not 0, it
// takes that number even from another process, so only one process may be configured with it.
func (c *Client) TakeWriterNumber(ctx context.Context, fixed int) (*WriterNumber, error) {
	if fixed < 0 || fixed > evtid.MaxNode {
		return nil, &evtid.NodeError{Node: fixed}
	}
	store := &numberStore{c: c, fixed: fixed}
	n := &WriterNumber{Lease: lease.New(store, lease.Config{TTL: numberTTL}), store: store}
	return n, n.Renew(ctx)
}

// Reserve returns the number, and the earliest timestamp at or after now that a new ID may have, in
// Unix milliseconds. If ok is false, call Renew first.
func (n *WriterNumber) Reserve(now int64) (number int, from int64, ok bool) {
	t := n.store.held.Load()
	return t.number, max(now, t.first), now+numberMargin.Milliseconds() <= t.last
}

// Number returns the number.
func (n *WriterNumber) Number() int { return n.store.held.Load().number }

// Renew extends the lease to 30 seconds from now. If the lease was lost, Renew takes another
// number.
func (n *WriterNumber) Renew(ctx context.Context) error {
	_, err := n.Lease.Acquire(ctx)
	return err
}

// Acquire implements [lease.Store].
func (n *numberStore) Acquire(ctx context.Context, _ string, ttl time.Duration) (held bool, err error) {
	err = n.take(ctx, ttl)
	return err == nil, err
}

// Release implements [lease.Store]. It keeps the timestamps that may already be in use.
func (n *numberStore) Release(ctx context.Context, _ string) error { return n.take(ctx, numberMargin) }

func (n *numberStore) take(ctx context.Context, length time.Duration) error {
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
	cmd := command{writerNumberScript, 1, keyspace.WritersKey, evtid.MaxNode, length.Milliseconds(), number, last}
	return n.c.with(ctx, keyspace.VersionKey, "take a writer number", cmd.then(func(reply any) error {
		if reply == nil {
			return fmt.Errorf("%w in Redis at %s", ErrNoWriterNumber, n.c.Addr())
		}
		var t numberRange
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
