package memory

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

const (
	// idleInterval is the time between measurements while few records are added.
	idleInterval = 5 * time.Second
	// retryInterval is the time between measurements while records are being evicted or appends
	// fail. It is also the minimum time between evictions from catch-up streams.
	retryInterval = 250 * time.Millisecond
)

// Streams gives an [Evictor] access to the runtime's open streams. Its methods must not block.
type Streams interface {
	// Names returns the names of the open streams.
	Names() []evtlog.StreamName
	// RequestEviction asks a stream's archiver to archive and trim the records up to and including
	// through. It returns false if the stream is not open for writing.
	RequestEviction(stream evtlog.StreamName, through evtid.ID) bool
	// HasConsumer reports whether a consumer of the group is running.
	HasConsumer(stream evtlog.StreamName, group string) bool
}

// Evictor keeps the in-process Redis within a [Budget] by measuring its memory and removing records
// that the archive also stores. All exported fields except Observer are required.
type Evictor struct {
	*Budget
	Client  *redislog.Client
	Streams Streams
	// Observer receives notice.Trimmed.
	Observer notice.Observer

	// lastCatchUpEviction is the time of the last eviction from the catch-up streams.
	lastCatchUpEviction time.Time
}

// Spec returns the actor "redis/memory". It is degraded while appends fail for lack of memory.
func (e *Evictor) Spec() supervise.Spec {
	return supervise.Spec{Name: "redis/memory", New: func(self *supervise.Self) actor.Actor {
		return actor.ReceiveFunc(func(c actor.Context) {
			if _, ok := c.Message().(*actor.Started); ok {
				self.Ready()
				self.Go(func(ctx context.Context) error { return e.run(ctx, self.Report) })
			}
		})
	}}
}

func (e *Evictor) run(ctx context.Context, report func(error)) error {
	for ctx.Err() == nil {
		delay, err := e.cycle(ctx)
		if ctx.Err() == nil {
			report(err)
		}
		select {
		case <-time.After(delay):
		case <-e.wake:
		case <-ctx.Done():
		}
	}
	return nil
}

// cycle measures Redis and evicts records. It returns the delay before the next cycle, and the
// error to report as the actor's health.
func (e *Evictor) cycle(ctx context.Context) (delay time.Duration, err error) {
	included := e.beginMeasurement()
	memory, err := e.Client.Memory(ctx)
	if err != nil {
		return retryInterval, err
	}
	e.setKeyUsage(memory.IdempotencyKeys)
	p := e.endMeasurement(usage{total: memory.Used, main: sum(memory.Live), catchUp: sum(memory.CatchUp)}, included)
	evicted := aboveFairShare(memory.Live, p.cache)
	errs := []error{p.err}
	for _, s := range evicted {
		if err := e.evictOlderHalf(ctx, s); err != nil {
			errs = append(errs, fmt.Errorf("cannot evict archived records of %s: %w", s.Stream, err))
		}
	}
	if p.dropsLastIDs {
		errs = append(errs, e.dropLastIDs(ctx))
	}
	errs = append(errs, e.evictCatchUp(ctx, memory.CatchUp))
	err = errors.Join(errs...)
	switch {
	case p.full && p.err == nil:
		return pollInterval, err
	case p.full || len(evicted) > 0:
		return retryInterval, err
	}
	return idleInterval, err
}

func sum(streams []redislog.StreamMemory) (bytes int64) {
	for _, s := range streams {
		bytes += s.Bytes
	}
	return bytes
}

// aboveFairShare returns the streams that use more than an equal share of cache bytes, or none if all
// streams together fit. A busy stream therefore cannot displace the few records of a quiet one.
func aboveFairShare(streams []redislog.StreamMemory, cache int64) []redislog.StreamMemory {
	if sum(streams) <= cache {
		return nil
	}
	share := cache / int64(len(streams))
	return slices.DeleteFunc(slices.Clone(streams), func(s redislog.StreamMemory) bool { return s.Bytes <= share })
}

// evictOlderHalf evicts the older half of a main stream, and keeps the newer half for readers that
// are up to date. If the stream has no running archiver, evictOlderHalf trims the archived records
// itself.
func (e *Evictor) evictOlderHalf(ctx context.Context, s redislog.StreamMemory) error {
	requested := e.Streams.RequestEviction(s.Stream, s.Median)
	if requested {
		return nil
	}
	log := e.Client.Log(s.Stream)
	watermark, err := log.PublishedWatermark(ctx)
	if err != nil {
		return err
	}
	through := evtid.Earlier(s.Median, watermark)
	if through.IsZero() {
		return nil
	}
	result, err := log.TrimThrough(ctx, through, watermark)
	if errors.As(err, new(*redislog.WatermarkError)) {
		return nil // the next cycle reads the new watermark
	}
	if err != nil {
		return err
	}
	if result.Removed == 0 {
		return nil
	}
	e.Observer.Emit(notice.Trimmed{Stream: s.Stream, Through: result.Through, Removed: result.Removed})
	return log.KeyIndex().Drop(ctx) // nothing prunes the key index of a closed stream
}

// dropLastIDs deletes the cache of last IDs of every open stream.
func (e *Evictor) dropLastIDs(ctx context.Context) error {
	for _, name := range e.Streams.Names() {
		if err := e.Client.Log(name).KeyIndex().DropLastIDs(ctx); err != nil {
			return err
		}
	}
	return nil
}

// evictCatchUp removes acknowledged records from the catch-up streams. If memory is short, it also removes
// the unread records of groups that are paused or have no consumer.
func (e *Evictor) evictCatchUp(ctx context.Context, streams []redislog.StreamMemory) error {
	limit, bytes := e.limit, sum(streams)
	if bytes < limit.prefetch() || time.Since(e.lastCatchUpEviction) < retryInterval {
		return nil
	}
	var errs []error
	for _, s := range streams {
		if err := e.evictCopies(ctx, s, bytes > limit.catchUp()); err != nil {
			errs = append(errs, fmt.Errorf("cannot evict records from the catch-up stream of group %s of %s: %w", s.Group, s.Stream, err))
		}
	}
	e.lastCatchUpEviction = time.Now()
	return errors.Join(errs...)
}

func (e *Evictor) evictCopies(ctx context.Context, s redislog.StreamMemory, includeUnread bool) error {
	log := e.Client.Log(s.Stream)
	if err := log.Group(s.Group).PruneCatchUp(ctx); err != nil {
		return err
	}
	if !includeUnread {
		return nil
	}
	consuming, err := e.IsConsuming(ctx, s.Stream, s.Group)
	if err != nil {
		return err
	}
	if consuming {
		return nil
	}
	return log.Group(s.Group).EvictUnread(ctx)
}

// IsConsuming reports whether a group has a running consumer and is not paused. It is safe for concurrent use.
func (e *Evictor) IsConsuming(ctx context.Context, stream evtlog.StreamName, group string) (bool, error) {
	if !e.Streams.HasConsumer(stream, group) {
		return false, nil
	}
	paused, err := e.Client.Log(stream).Groups().Paused(ctx)
	if err != nil {
		return false, err
	}
	return !slices.Contains(paused, group), nil
}
