package runtime

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/streamconsumer"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/confirmation"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// Consumer is a running member of a consumer group. [Group.Consume] starts one. It is safe for
// concurrent use.
type Consumer struct {
	group *Group
	actor *streamconsumer.Consumer
	node  *supervise.Component
}

// Consume starts a consumer, which calls handler at least once for each record in its share of the
// stream. It creates the group if necessary, and returns when the consumer has joined. ctx limits
// only this call; the consumer runs until [Consumer.Stop] is called or the stream is closed. An
// invalid configuration returns an [*evtlog.ConfigError].
//
// You can consume a stream without its archive; see [StreamConfig.ExternalArchive]. Trimmed records
// are then fetched by any other process that writes or consumes the stream with the archive.
//
// If Redis is new or has restarted, the consumer of an archived stream joins only after a process with
// the archive has recovered the stream, because the group's position may have to be restored.
//
// With [Commit] durability, the handler receives a record only after it is archived. Creating a group
// with [evtlog.FromNew] waits until the skipped records are archived, so that a subsequent read
// returns them. After six seconds, Consume logs a warning and stops waiting.
//
// If the stream has never had a record, its name may be misspelt, so a warning is logged:
// immediately for a read-only stream, and otherwise after 30 seconds.
func (g *Group) Consume(ctx context.Context, handler evtlog.Handler, cfg ConsumerConfig) (*Consumer, error) {
	return g.consume(ctx, handler, nil, cfg)
}

// ConsumeBatches is like [Group.Consume], but passes several records to each call of handler. The consumer makes one
// call at a time, and the records that arrive in the meantime form the next batch, so no timer delays a record.
//
// cfg.Workers is the largest batch size, so set it, for example to 500. With the default of 1, nothing is batched.
// With cfg.Ordered, a batch can contain several consecutive records of one key.
func (g *Group) ConsumeBatches(ctx context.Context, handler evtlog.BatchHandler, cfg ConsumerConfig) (*Consumer, error) {
	return g.consume(ctx, nil, handler, cfg)
}

// consume starts a consumer with one of the two handlers.
func (g *Group) consume(ctx context.Context, handler evtlog.Handler, batchHandler evtlog.BatchHandler, cfg ConsumerConfig) (*Consumer, error) {
	s := g.stream
	if err := s.cfg.checkDelay(cfg.Delay); err != nil {
		return nil, err
	}
	startsAtEnd := cfg.Start == evtlog.FromNew && s.recovery.IsArchived() && !g.isInRedis(ctx)
	actor, err := streamconsumer.New(streamconsumer.Config{
		Stream: s.name, Group: g.name, Handler: handler, BatchHandler: batchHandler, Observer: s.rt.cfg.Observer, Logger: s.rt.cfg.Logger,
		Name: cfg.Name, Start: cfg.Start, Workers: cfg.Workers, Ordered: cfg.Ordered, FetchSize: cfg.FetchSize, Block: cfg.Block,
		Delay: cfg.Delay, MinIdle: cfg.MinIdle, MaxDeliveries: cfg.MaxDeliveries, MaxWaiting: cfg.MaxWaiting,
		RetryMin: cfg.RetryMin, RetryMax: cfg.RetryMax, Archiving: memberArchiving{s}, Positions: s.memberPositions(), Memory: s.rt.consumerMemory,
	}, s.redis, s.dead().append)
	if err != nil {
		return nil, err
	}
	if cfg.Name == "" {
		cfg.Name = fmt.Sprint("leased#", s.rt.unnamed.Add(1))
	}
	c := &Consumer{group: g, actor: actor}
	if err := c.start(ctx, cfg.Name); err != nil {
		return nil, fmt.Errorf("cannot start a consumer in group %s: %w", g.path(), err)
	}
	if startsAtEnd {
		g.awaitSkipped(ctx)
	}
	if s.role != writerRole {
		g.warnIfEmpty(ctx)
	} else {
		g.warnIfEmptyAfter(s.rt.firstRecordTimeout)
	}
	return c, nil
}

// startWatermarkTimeout limits how long an unavailable archive delays the creation of a group with
// [evtlog.FromNew].
const startWatermarkTimeout = 6 * time.Second

// isInRedis reports whether Redis is known to have the group.
func (g *Group) isInRedis(ctx context.Context) bool {
	_, err := g.stream.redis.Group(g.name).LiveInfo(ctx)
	return err == nil
}

// awaitSkipped waits until reads return the records that a new group has skipped. The group starts at
// the end of the stream in Redis, whereas reads with Commit durability end at the watermark.
func (g *Group) awaitSkipped(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, startWatermarkTimeout)
	defer cancel()
	s := g.stream
	if err := s.awaitNewestVisible(ctx); err != nil {
		s.rt.cfg.Logger.Warn("new group may have skipped records that are not readable yet", "stream", s.name, "group", g.name, "err", err)
	}
}

// awaitNewestVisible waits until users may see the record that is now the newest in Redis.
func (s *Stream) awaitNewestVisible(ctx context.Context) error {
	newest, err := s.redis.PageBefore(ctx, evtid.ID{}, evtid.Max, 1)
	if len(newest) == 0 {
		return err
	}
	for {
		state, err := s.recovery.AwaitGroups(ctx)
		switch {
		case err != nil:
			return err
		case confirmation.IsVisible(newest[0].ID, state):
			return nil
		case s.archive != nil:
			return s.waiters.AwaitVisible(ctx, newest[0].ID)
		}
		if err := supervise.Wait(ctx, drainPoll); err != nil {
			return err
		}
	}
}

// firstRecordTimeout is how long a writable stream may stay empty before its consumers log a
// warning.
const firstRecordTimeout = 30 * time.Second

// warnIfEmptyAfter calls warnIfEmpty after a delay, unless the stream closes first.
func (g *Group) warnIfEmptyAfter(delay time.Duration) {
	open := g.stream.ended
	due, cancel := context.WithTimeout(open, delay)
	context.AfterFunc(due, func() {
		cancel()
		if open.Err() == nil {
			g.warnIfEmpty(open)
		}
	})
}

// warnIfEmpty logs a warning if the stream has never had a record. Otherwise the consumer of a
// misspelt stream name would look healthy and stay idle forever.
func (g *Group) warnIfEmpty(ctx context.Context) {
	s := g.stream
	if s.role == deadLetterRole || s.Admin().Stats().Appended > 0 {
		return
	}
	if info, err := s.Admin().Info(ctx); err == nil && info.Last.IsZero() && info.Archived.IsZero() {
		s.rt.cfg.Logger.WarnContext(ctx, "consuming an empty stream, check its name", "stream", s.name, "group", g.name)
	}
}

// start starts the actors that the consumer depends on and then the consumer, and registers it with
// the runtime.
func (c *Consumer) start(ctx context.Context, name string) error {
	s := c.group.stream
	if err := s.dead().startWriter(ctx); err != nil {
		return err
	}
	if err := s.Admin().ServeLaggingGroups(ctx); err != nil { // in case no writer runs
		return err
	}
	defer s.activity.Touch() // a new group may need records from the archive
	spec := c.actor.Spec()
	spec.Name = s.prefix + "group/" + c.group.name + "/" + name
	nodes, err := s.node.Start(ctx, spec)
	if err != nil {
		return errors.Join(err, supervise.Abort(ctx, nodes...))
	}
	s.rt.mu.Lock()
	defer s.rt.mu.Unlock()
	if s.ended.Err() != nil {
		return evtlog.ErrStopped
	}
	c.node = nodes[0]
	s.rt.consumers = append(s.rt.consumers, c)
	return nil
}

// Group returns the group of the consumer.
func (c *Consumer) Group() *Group { return c.group }

// Cancel cancels, with the given cause, the context of the handler call that is working on record.
// It reports whether there was such a call. It does not wait for the handler to return.
func (c *Consumer) Cancel(record evtlog.ID, cause error) bool { return c.actor.Cancel(record, cause) }

// Restart asks the supervisor to restart the consumer, and returns immediately. The contexts of
// running handlers are cancelled. When the handlers have returned, the consumer starts again with
// its pending records. [Runtime.Health] counts the restart.
func (c *Consumer) Restart() { c.node.Restart(errors.New("restarted on request")) }

// Stop stops the consumer. It waits for running handlers in the same way as [Runtime.Stop], and
// releases fetched but unhandled records to the group. The group keeps its position. Stop may be
// called more than once. A handler that stops its own consumer must do so from another goroutine.
func (c *Consumer) Stop(ctx context.Context) error {
	err := c.node.Stop(ctx)
	rt := c.group.stream.rt
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.consumers = slices.DeleteFunc(rt.consumers, func(other *Consumer) bool { return other == c })
	return err
}

// ConsumerStats contains the counters and the current state of a [Consumer]. The counters start at
// [Group.Consume] and are not reset by restarts.
type ConsumerStats struct {
	// Delivered counts calls of the handler.
	Delivered int64
	// HandlerTime is the total duration of all completed handler calls.
	HandlerTime time.Duration
	// Acked counts the records that this consumer has acknowledged.
	Acked int64
	// NotOwned counts acknowledgements of records that were no longer pending, because another
	// consumer had taken over and finished the record, or the group had been deleted.
	NotOwned int64
	// Failed counts handler calls that returned an error or panicked.
	Failed int64
	// Retried counts the failed calls after which another attempt was scheduled.
	Retried int64
	// LastFailure is the error of the last failed call, or nil.
	LastFailure error
	// Redelivered counts handler calls with Attempts above 1.
	Redelivered int64
	// Drained counts the records that were still pending under the consumer's own name when it
	// connected.
	Drained int64
	// Reclaimed counts the records that were taken over from other consumers.
	Reclaimed int64
	// Recovered counts handler calls for records that came from the archive because they were
	// trimmed before the group had read them.
	Recovered int64
	// Dead counts records moved to the dead-letter stream.
	Dead int64
	// Lost counts the ID ranges that were reported with [notice.Lost].
	Lost int64
	// Reconnects counts lost connections.
	Reconnects int64

	// Member is the consumer's current name in the group. It is empty while the consumer has no
	// name, for example while it stands by in an ordered group.
	Member string
	// LastReply is when Redis last replied to this consumer, or zero before the first reply. If no
	// handler is running and LastReply is older than three times [ConsumerConfig.Block], the
	// consumer is disconnected.
	LastReply time.Time
	// Paused reports whether the consumer has stopped because its group is paused. LastReply does
	// not advance in that state.
	Paused bool
	// Waiting is the number of failed records that are waiting for a retry.
	Waiting int
	// Queued is the number of fetched records that are waiting for a worker.
	Queued int
	// Running is the number of handler calls in progress.
	Running int
	// Handling is the lowest ID that a handler is working on, or zero if no handler is running.
	Handling evtlog.ID
}

// Stats returns the counters of the consumer.
func (c *Consumer) Stats() ConsumerStats { return ConsumerStats(c.actor.Stats()) }

// NoDelay is the value of [ConsumerConfig.Delay] that removes the delay from a delayed group. Such
// a group rejects a Delay of zero, so that a forgotten setting cannot deliver all waiting records
// early.
const NoDelay = streamconsumer.NoDelay

// checkDelay returns a [*evtlog.ConfigError] if the stream may remove a record before it is due.
func (s StreamConfig) checkDelay(delay time.Duration) error {
	return lifecycle.Lifetime{Stream: s.Name, Retention: s.Retention, Expire: s.Expire, Archived: s.Archive != nil}.CheckDelay(delay)
}

// caughtUpWithDue reports whether a delayed group has finished all records that are due. top is the
// newest record that the group has read.
func (g *Group) caughtUpWithDue(ctx context.Context, delay time.Duration) (top evtlog.ID, done bool, err error) {
	// Check the unread records before the pending ones, so that a record that is read in between is
	// not overlooked.
	next, err := g.stream.redis.Group(g.name).NextDue(ctx, delay)
	if errors.Is(err, evtlog.ErrNoGroup) {
		return top, false, nil // the members create the group again
	}
	if err != nil {
		return top, false, err
	}
	if next.AwaitsFill() {
		g.stream.activity.Touch()
		return top, false, nil
	}
	if next.Exists && next.Wait == 0 {
		return top, false, nil
	}
	return g.finishedThrough(ctx, evtlog.ID{})
}
