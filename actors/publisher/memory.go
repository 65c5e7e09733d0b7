package publisher

import (
	"context"
	"errors"
	"fmt"
)

// MemoryBudget limits the bytes that the publishers of all streams add to Redis. It must be safe for concurrent use.
type MemoryBudget interface {
	// TryReserve reserves bytes if that is possible without waiting, and reports whether it
	// succeeded.
	TryReserve(bytes int) bool
	// Reserve waits until bytes are reserved. It returns ctx.Err() if ctx ends first.
	Reserve(ctx context.Context, bytes int) error
	// Release ends a reservation, whether or not the records were written.
	Release(bytes int)
}

// noBudget is the budget of a Redis that enforces its own memory limit.
type noBudget struct{}

func (noBudget) TryReserve(int) bool                { return true }
func (noBudget) Reserve(context.Context, int) error { return nil }
func (noBudget) Release(int)                        {}

// reserveMemory reserves cost bytes in the memory budget, waiting if necessary. The wait counts
// towards the queue's limit on waiting calls. If reserveMemory returns nil, the caller must release
// the bytes.
func (p *Publisher) reserveMemory(ctx context.Context, cost int) error {
	reserved := p.cfg.Memory.TryReserve(cost)
	if reserved {
		return nil
	}
	q := p.queue
	waiting := q.waitingCalls.Add(1)
	defer q.waitingCalls.Add(-1)
	if waiting > int64(q.limits.calls) {
		q.unsent.Add(1)
		return q.errFull
	}
	err := p.cfg.Memory.Reserve(ctx, cost)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, ctx.Err()):
		q.countUnsent(ctx)
		return overloadedError(fmt.Errorf("%w while the in-process Redis was full; slow down and try again", context.Cause(ctx)), p.name)
	}
	p.stats.rejected.Add(1)
	return rejectedError(p.name, err)
}
