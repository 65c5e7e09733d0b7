package history

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// idleTimeout is how long a cached item can go unused before eviction treats it as finished.
const idleTimeout = time.Minute

// A cache holds values up to a total size of limit bytes. Readers of the bucket use it for segment
// footers and decoded stripes. Concurrent requests for the same key share one load. It is safe for
// concurrent use.
type cache[K comparable, V any] struct {
	limit int

	mu    sync.Mutex
	bytes int
	items map[K]*item[K, V]
	// loading holds a channel for each load in progress, which is closed when the load ends.
	loading map[K]chan struct{}
}

type item[K comparable, V any] struct {
	key        K
	value      V
	bytes      int
	lastUsedAt time.Time
	// finished is true if the most recent reader no longer needs the item.
	finished bool
}

func newCache[K comparable, V any](limit int) *cache[K, V] {
	return &cache[K, V]{limit: limit, items: map[K]*item[K, V]{}, loading: map[K]chan struct{}{}}
}

// get returns the cached value for key. On a miss it calls load, which returns the value and its
// size in bytes. Errors are not shared with waiting callers, because the cause may be one caller's
// context.
func (c *cache[K, V]) get(ctx context.Context, key K, load func() (V, int, error)) (value V, err error) {
	for {
		e, other := c.findOrClaim(key)
		if e != nil {
			return e.value, nil
		}
		if other == nil {
			break
		}
		select {
		case <-other:
		case <-ctx.Done():
			return value, context.Cause(ctx)
		}
	}
	defer c.endLoad(key)
	value, bytes, err := load()
	if err != nil {
		return value, err
	}
	c.add(&item[K, V]{key: key, value: value, bytes: bytes, lastUsedAt: time.Now()})
	return value, nil
}

// findOrClaim returns either the cached item or the channel of a load in progress. If both are nil,
// the caller must load the value and then call endLoad.
func (c *cache[K, V]) findOrClaim(key K) (*item[K, V], <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, ok := c.items[key]; ok {
		e.lastUsedAt = time.Now()
		e.finished = false
		return e, nil
	}
	if other, ok := c.loading[key]; ok {
		return nil, other
	}
	c.loading[key] = make(chan struct{})
	return nil, nil
}

func (c *cache[K, V]) endLoad(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.loading[key])
	delete(c.loading, key)
}

func (c *cache[K, V]) add(e *item[K, V]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.bytes += e.bytes
	if c.bytes > c.limit {
		// Sorting thousands of small items costs more than loading one, so evict many at a time.
		atLeast := len(c.items) / 16
		for evicted, old := range evictionOrder(slices.Collect(maps.Values(c.items)), e.lastUsedAt) {
			if c.bytes <= c.limit && evicted >= atLeast {
				break
			}
			delete(c.items, old.key)
			c.bytes -= old.bytes
		}
	}
	c.items[e.key] = e
}

// finish marks an item as no longer needed, so that it is evicted first.
func (c *cache[K, V]) finish(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e, ok := c.items[key]; ok {
		e.finished = true
	}
}

// evictionOrder sorts items into the order in which to evict them. Finished items come first, so
// that a fast reader evicts its own items rather than those of slow readers. The older half of the
// remaining items is shuffled, because when too many readers take turns, strict LRU always evicts
// the item that is needed next.
func evictionOrder[K comparable, V any](items []*item[K, V], now time.Time) []*item[K, V] {
	slices.SortFunc(items, func(a, b *item[K, V]) int { return a.lastUsedAt.Compare(b.lastUsedAt) })
	var finished, inUse []*item[K, V]
	for _, e := range items {
		if e.finished || now.Sub(e.lastUsedAt) > idleTimeout {
			finished = append(finished, e)
		} else {
			inUse = append(inUse, e)
		}
	}
	rand.Shuffle(len(inUse)/2, func(i, j int) { inUse[i], inUse[j] = inUse[j], inUse[i] })
	return append(finished, inUse...)
}
