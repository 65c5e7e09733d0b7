package history

import (
	"context"
	"iter"
	"sync"

	"github.com/evtlog/evtlog/internal/storage/segment"
)

// A read by key prefetches at most maxPrefetchParts stripes, and about maxPrefetchBytes of records.
const maxPrefetchParts, maxPrefetchBytes = 32, 8 << 20

// progress measures how much a read has consumed from the bucket, to decide how much to prefetch.
type progress struct {
	parts int
	// bytes is the total size of the yielded records, and largest is the size of the largest part.
	bytes, largest int
}

func (p *progress) add(bytes int) {
	p.parts++
	p.bytes += bytes
	p.largest = max(p.largest, bytes)
}

// depth returns the number of parts to prefetch. It starts at zero and grows as the read continues,
// because most reads stop after one record or one page.
func (p progress) depth(byKey bool) int {
	if byKey {
		return min(4*p.parts, maxPrefetchParts, maxPrefetchBytes/max(p.largest, 1))
	}
	return min(p.bytes/segment.StripeBytes, 1)
}

// readAhead owns the goroutines that fill the caches for one round of a read.
type readAhead struct {
	ctx     context.Context
	cancel  context.CancelFunc
	depth   func() int
	running sync.WaitGroup
}

func newReadAhead(ctx context.Context, depth func() int) *readAhead {
	ctx, cancel := context.WithCancel(ctx)
	return &readAhead{ctx: ctx, cancel: cancel, depth: depth}
}

// stop ends the goroutines, and waits for them.
func (a *readAhead) stop() {
	a.cancel()
	a.running.Wait()
}

// prefetch yields items unchanged, but stays up to a.depth() items ahead of the caller and runs
// fetch for those items in the background. fetch only warms a cache and can ignore errors, because
// the caller loads each item again.
func prefetch[T any](a *readAhead, items iter.Seq2[T, error], fetch func(context.Context, T)) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var queue []T
		yieldAbove := func(depth func() int) bool {
			for len(queue) > depth() {
				item := queue[0]
				queue = queue[1:]
				if !yield(item, nil) {
					return false
				}
			}
			return true
		}
		none := func() int { return 0 }
		for item, err := range items {
			if err != nil {
				if yieldAbove(none) {
					yield(item, err)
				}
				return
			}
			if a.depth() > 0 {
				a.running.Go(func() { fetch(a.ctx, item) })
			}
			queue = append(queue, item)
			if !yieldAbove(a.depth) {
				return
			}
		}
		yieldAbove(none)
	}
}

// each yields the elements of a slice, and no error.
func each[T any](items []T) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for _, item := range items {
			if !yield(item, nil) {
				return
			}
		}
	}
}
