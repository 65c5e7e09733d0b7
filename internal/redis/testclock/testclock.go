// Package testclock lets package evtlogtest and the chaos test move one runtime's time forward.
//
// The clock affects only new IDs, the age of records and the deadlines of entities. Timeouts and leases
// use real time, so that no component mistakes the jump for a failure.
package testclock

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Clock runs ahead of real time by the sum of its advances. A nil Clock reports real time, and is
// what production runtimes use. A Clock is safe for concurrent use.
type Clock struct {
	ahead atomic.Int64

	mu       sync.Mutex
	advanced chan struct{}
	catchUp  func(context.Context) error
}

// New returns a Clock that starts at the real time.
func New() *Clock { return &Clock{advanced: make(chan struct{})} }

// Ahead returns the sum of the advances.
func (c *Clock) Ahead() time.Duration {
	if c == nil {
		return 0
	}
	return time.Duration(c.ahead.Load())
}

// Now returns the real time plus [Clock.Ahead].
func (c *Clock) Now() time.Time { return time.Now().Add(c.Ahead()) }

// Advanced returns a channel that is closed by the next call of Advance, or nil for a nil Clock.
func (c *Clock) Advanced() <-chan struct{} {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.advanced
}

// OnAdvance sets the function that Advance calls to perform the work that has become due.
func (c *Clock) OnAdvance(catchUp func(context.Context) error) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.catchUp = catchUp
}

// Advance moves the clock forward, and returns the result of the function of [Clock.OnAdvance].
func (c *Clock) Advance(ctx context.Context, d time.Duration) error {
	c.mu.Lock()
	c.ahead.Add(int64(d))
	close(c.advanced)
	c.advanced = make(chan struct{})
	catchUp := c.catchUp
	c.mu.Unlock()
	if catchUp == nil { // no runtime has started yet
		return nil
	}
	return catchUp(ctx)
}

type contextKey struct{}

// With returns a context that carries c. A runtime that is started with this context uses the
// clock.
func With(ctx context.Context, c *Clock) context.Context {
	return context.WithValue(ctx, contextKey{}, c)
}

// From returns the clock of [With], or nil.
func From(ctx context.Context) *Clock {
	c, _ := ctx.Value(contextKey{}).(*Clock)
	return c
}
