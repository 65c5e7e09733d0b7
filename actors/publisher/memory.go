package publisher

import (
	"context"
	"errors"
	"fmt"
)

// MemoryBudget limits the bytes that the publishers of all streams add to Redis. It must be safe for concurrent use.
type MemoryBudget interface {
	// TryReserve reserves bytes if that needs no wait, and reports whether it did.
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

// reserveMemory waits for room in the memory budget, under the same rules as a wait for room in the
// queue. Unless it fails, the caller must release cost.
func (p *Publisher) reserveMemory(ctx context.Context, cost int) error {
	reserved := p.cfg.Memory.TryReserve(cost)
	if reserved {
		return nil
	}
	q := p.queue
	waiting := q.waiting.Add(1)
	defer q.waiting.Add(-1)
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
		return overloaded(fmt.Errorf("%w, while the in-process Redis was full; slow down and try again", context.Cause(ctx)), p.name)
	}
	p.stats.rejected.Add(1)
	return rejected(p.name, err)
}
