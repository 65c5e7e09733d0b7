package follow

import (
	"context"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Hub holds the live readers of a runtime. There is one for a single Redis server, and one
// per queue in a Redis Cluster, where queues can be on different servers. It is safe for concurrent use.
type Hub struct {
	budget bufferBudget
	client *redislog.Client
	copies *staleness.Source
	// ctx ends with the runtime.
	ctx context.Context

	mu      sync.Mutex
	readers map[string]*liveReader
}

// NewHub returns a Hub whose readers run until ctx ends. copies tells it when buffered records are stale.
func NewHub(ctx context.Context, client *redislog.Client, copies *staleness.Source) *Hub {
	return &Hub{client: client, copies: copies, ctx: ctx, readers: map[string]*liveReader{}}
}

// join adds a follower of a stream. The caller runs leave when it is done.
func (h *Hub) join(redis *redislog.Log) (s *buffer, leave func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	group := h.client.WatchGroup(redis.Stream())
	reader := h.readers[group]
	if reader == nil {
		reader = &liveReader{budget: &h.budget, client: h.client, copies: h.copies, ctx: h.ctx, streams: map[evtlog.StreamName]*followedStream{}, interrupt: func() {}}
		h.readers[group] = reader
	}
	return reader.join(redis)
}

// Wait waits until all live readers have ended. Cancel the context of [NewHub] first.
func (h *Hub) Wait() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, reader := range h.readers {
		reader.wait()
	}
}
