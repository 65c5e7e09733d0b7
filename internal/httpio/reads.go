package httpio

import (
	"context"
	"sync"
	"time"
)

const (
	// maxReads is how many requests read the log at once. Each holds a few pages in memory.
	maxReads = 8
	// stalledRead is the time after which a read no longer counts. It is waiting for a server,
	// such as an unreachable archive, and must not hold up reads that do not need that server.
	stalledRead = time.Second
)

// Reads limits the requests that read the log at once.
type Reads struct{ running chan struct{} }

// NewReads returns the limit for one handler.
func NewReads() Reads { return Reads{make(chan struct{}, maxReads)} }

// Enter waits until a read may begin, or until ctx ends. leave may be called more than once.
func (r Reads) Enter(ctx context.Context) (leave func(), err error) {
	select {
	case r.running <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	release := sync.OnceFunc(func() { <-r.running })
	stalled := time.AfterFunc(stalledRead, release)
	return func() { stalled.Stop(); release() }, nil
}
