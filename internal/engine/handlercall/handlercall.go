// Package handlercall tracks the effects of one call of a handler. Consumers put a [Call] into the handler's
// context, and entities use it to tell a second DoFor in the same call from a redelivery.
package handlercall

import (
	"context"
	"sync"

	"github.com/evtlog/evtlog"
)

// Effect identifies what one call of DoFor writes.
type Effect struct {
	Source, Target evtlog.StreamName
	Cause          evtlog.ID
	Key, Name      string
}

// Call contains the effects that the current call of a handler has claimed. The zero value is ready to use, and
// is safe for concurrent use.
type Call struct {
	mu      sync.Mutex
	claimed map[Effect]bool
}

type contextKey struct{}

// With returns a context that carries c.
func With(ctx context.Context, c *Call) context.Context {
	return context.WithValue(ctx, contextKey{}, c)
}

// Reset forgets all effects. Call it between two calls of a handler that share a context.
func (c *Call) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.claimed = nil
}

// Claim reserves an effect for the rest of the handler's call. ok is false if the effect is already reserved.
// Call release if the effect fails, so that the handler can retry it. Outside a handler, Claim always succeeds.
func Claim(ctx context.Context, e Effect) (release func(), ok bool) {
	c, inHandler := ctx.Value(contextKey{}).(*Call)
	if !inHandler {
		return func() {}, true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.claimed[e] {
		return nil, false
	}
	if c.claimed == nil {
		c.claimed = map[Effect]bool{}
	}
	claimed := c.claimed // a release after Reset must not affect the next call
	claimed[e] = true
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(claimed, e)
	}, true
}
