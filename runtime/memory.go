package runtime

import (
	"context"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/archiver"
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/memory"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// startMemoryBudget sets rt.memory if Redis is in-process and has a memory limit. Any other Redis may have
// writers and consumers that this runtime does not know.
func (rt *Runtime) startMemoryBudget(ctx context.Context) error {
	if rt.cfg.Redis.URL != redislog.InProcessURL {
		return nil
	}
	if host := rt.host; host != nil && host.Temporary() {
		rt.memory = host.Primary().memory
		rt.consumerMemory = host.Primary().consumerMemory
		return nil
	}
	usage, err := rt.client.Memory(ctx)
	if err != nil {
		return err
	}
	if usage.Limit == 0 {
		return nil
	}
	rt.memory = &memory.Evictor{Budget: memory.New(usage.Limit), Client: rt.client, Streams: openStreams{rt}, Observer: rt.cfg.Observer}
	rt.consumerMemory = redislog.NewConsumerMemory(usage.Limit)
	context.AfterFunc(rt.ended, rt.memory.Close)
	_, err = rt.system.Root().Start(ctx, rt.memory.Spec())
	return err
}

// publisherBudget returns [publisher.Config.Memory]. Dead letters never wait for memory, because storing
// one frees the pending record that it copies.
func (s *Stream) publisherBudget() publisher.MemoryBudget {
	if s.rt.memory == nil || s.role == deadLetterRole {
		return nil
	}
	return s.rt.memory
}

// usesKeyShare reports whether an append counts towards the stream's share of the memory for idempotency keys.
func (s *Stream) usesKeyShare(a *redislog.AtomicRequest) bool {
	return s.rt.memory != nil && a.IdempotencyKey != ""
}

// checkKeyShare returns an error if the stream has no room for the idempotency key of a. A retry always
// passes, because it would otherwise be rejected until its idempotency key expires, and then be stored again.
func (s *Stream) checkKeyShare(ctx context.Context, a *redislog.AtomicRequest) error {
	if !s.usesKeyShare(a) {
		return nil
	}
	full := s.rt.memory.CheckKeyShare(s.name)
	if full == nil {
		return nil
	}
	isRetry, err := s.redis.IdempotencyKeys().IsRetry(ctx, a)
	if err != nil {
		return err
	}
	if isRetry {
		return nil
	}
	return full
}

// archiverBudget returns [archiver.Config.Memory].
func (s *Stream) archiverBudget() archiver.MemoryBudget {
	if s.rt.memory == nil {
		return nil
	}
	return s.rt.memory
}

// openStreams implements [memory.Streams], which documents its methods.
type openStreams struct{ rt *Runtime }

func (o openStreams) Names() (names []evtlog.StreamName) {
	for _, s := range o.rt.Streams() {
		names = append(names, s.name)
	}
	return names
}

func (o openStreams) RequestEviction(stream evtlog.StreamName, through evtid.ID) bool {
	s := o.rt.Stream(stream)
	if s == nil || !s.archives() {
		return false
	}
	s.archiver.Evict(through)
	return true
}

func (o openStreams) HasConsumer(stream evtlog.StreamName, group string) bool {
	o.rt.mu.Lock()
	defer o.rt.mu.Unlock()
	return slices.ContainsFunc(o.rt.consumers, func(c *Consumer) bool { return c.group.name == group && c.group.stream.name == stream })
}
