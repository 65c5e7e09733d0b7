package runtime

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/streamconsumer"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// Consumer is one running member of a group. It is safe for concurrent use.
type Consumer struct {
	group *Group
	actor *streamconsumer.Consumer
	node  *supervise.Component
}

// Consume starts a member of the group, which calls handler for its share of the records, each at
// least once. It creates the group if necessary, and returns once the member has joined. ctx limits
// only the call: the member runs until [Consumer.Stop], or until its stream closes. An
// [*evtlog.ConfigError] names a rejected field.
//
// The stream may be ReadOnly and lack its archive: a process that writes or consumes it with the
// archive fetches trimmed records for all groups.
//
// If Redis is new, or has restarted, a member that has the archive joins only once the archive has replied.
//
// With [Commit], creating a group with [evtlog.FromNew] waits until the skipped records are archived, so that
// a subsequent read returns them. After six seconds, Consume logs a warning and stops waiting.
//
// If the stream has never had a record, its name may be misspelt, and a warning is logged: at once
// for a ReadOnly stream, else after 30 seconds.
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
	archived, startsAtEnd := g.archivedBefore(ctx, cfg.Start)
	actor, err := streamconsumer.New(streamconsumer.Config{
		Stream: s.name, Group: g.name, Handler: handler, BatchHandler: batchHandler, Observer: s.rt.cfg.Observer, Logger: s.rt.cfg.Logger,
		Name: cfg.Name, Start: cfg.Start, Workers: cfg.Workers, Ordered: cfg.Ordered, FetchSize: cfg.FetchSize, Block: cfg.Block,
		Delay: cfg.Delay, MinIdle: cfg.MinIdle, MaxDeliveries: cfg.MaxDeliveries, MaxWaiting: cfg.MaxWaiting,
		RetryMin: cfg.RetryMin, RetryMax: cfg.RetryMax, Archived: archived, Positions: s.memberPositions(), Memory: s.rt.consumerMemory,
	}, s.redis, s.dead().append, g.waitOfHandlers())
	if err != nil {
		return nil, err
	}
	if cfg.Name == "" {
		cfg.Name = fmt.Sprint("leased#", s.rt.unnamed.Add(1))
	}
	c := &Consumer{group: g, actor: actor}
	if err := c.start(ctx, cfg.Name); err != nil {
		return nil, fmt.Errorf("runtime: consume %s: %w", g.path(), err)
	}
	if startsAtEnd && s.hidesUnarchived() {
		g.awaitSkipped(ctx)
	}
	if s.cfg.ReadOnly {
		g.warnIfEmpty(ctx)
	} else {
		g.warnIfEmptyAfter(s.rt.firstRecordTimeout)
	}
	return c, nil
}

// startWatermarkTimeout is how long an archive that is away delays a new group of [evtlog.FromNew].
const startWatermarkTimeout = 6 * time.Second

// archivedBefore returns the newest archived record if the group is about to be created at the end
// of the log: an empty Redis does not know that end before the archiver's first pass. If the archive
// does not reply, it returns the zero ID, and the group may get old records too.
func (g *Group) archivedBefore(ctx context.Context, start evtlog.Start) (archived evtlog.ID, startsAtEnd bool) {
	s := g.stream
	if start != evtlog.FromNew || s.archive == nil {
		return evtlog.ID{}, false
	}
	ctx, cancel := context.WithTimeout(ctx, startWatermarkTimeout)
	defer cancel()
	if _, err := s.redis.Group(g.name).LiveInfo(ctx); err == nil {
		return evtlog.ID{}, false
	}
	w, err := s.archive.Watermark(ctx, s.name)
	if err != nil {
		return evtlog.ID{}, true
	}
	return w, true
}

// awaitSkipped waits until reads return the records that a new group has skipped. The group starts at
// the end of the stream in Redis, whereas reads end at the watermark.
func (g *Group) awaitSkipped(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, startWatermarkTimeout)
	defer cancel()
	s := g.stream
	last, err := s.redis.Last(ctx)
	if err == nil {
		err = s.awaitVisible(ctx, last)
	}
	if err != nil {
		s.rt.cfg.Logger.Warn("the new group may have skipped records that reads do not return yet", "stream", s.name, "group", g.name, "error", err)
	}
}

// firstRecordTimeout is how long a process that can write a stream has for the first append,
// before its consumers warn.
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

// warnIfEmpty points at a misspelt name, whose consumer would be healthy and idle for ever.
func (g *Group) warnIfEmpty(ctx context.Context) {
	s := g.stream
	if s.prefix != "" || s.Admin().Stats().Appended > 0 {
		return
	}
	if info, err := s.Admin().Info(ctx); err == nil && info.Last.IsZero() && info.Archived.IsZero() {
		s.rt.cfg.Logger.WarnContext(ctx, "the stream has no record yet; if it should, check its name", "stream", s.name, "group", g.name)
	}
}

// ServeLaggingGroups makes this process fetch trimmed records from the archive for all groups of the
// stream, and store their positions, until it closes. A process that writes or consumes the stream does that anyway: call it on a
// ReadOnly stream whose groups must catch up while no such process runs. Without an archive it does nothing.
func (a Admin) ServeLaggingGroups(ctx context.Context) error {
	s := a.stream
	if s.archiver == nil {
		return nil
	}
	return s.start(ctx, s.archiver.CatchUpSpec(), s.positions.Spec())
}

// start starts the member after the components that it needs, and enters it in the runtime.
func (c *Consumer) start(ctx context.Context, name string) error {
	s := c.group.stream
	if err := s.dead().startWriter(ctx); err != nil {
		return err
	}
	if err := s.Admin().ServeLaggingGroups(ctx); err != nil { // in case no writer runs
		return err
	}
	if s.name.IsDead() && s.holdsDeliveries { // the letters of a ReadOnly stream may have no archiver yet
		if err := s.start(ctx, s.archiver.Spec()); err != nil {
			return err
		}
	}
	defer s.activity.Touch() // a new group may be late
	spec := c.actor.Spec()
	spec.Name = s.prefix + "group/" + c.group.name + "/" + name
	nodes, err := s.node.Start(ctx, spec)
	if err != nil {
		return errors.Join(err, abort(ctx, nodes...))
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

// Cancel cancels the context of the handler call that works on a record, with the given cause, and
// reports whether there was one. The handler has to return by itself.
func (c *Consumer) Cancel(record evtlog.ID, cause error) bool { return c.actor.Cancel(record, cause) }

// Restart has the supervisor restart the consumer, and returns at once. The contexts of the running
// handlers are cancelled. Once they have returned, the consumer begins again with its pending
// records. [Runtime.Health] counts the restart.
func (c *Consumer) Restart() { c.node.Restart(errors.New("restarted on request")) }

// Stop stops reading, waits for the running handlers as [Runtime.Stop] does, and gives the other
// records back to the group. The group keeps its position. Stop may be called twice. A handler that
// stops its own consumer must do so in another goroutine.
func (c *Consumer) Stop(ctx context.Context) error {
	err := c.node.Stop(ctx)
	rt := c.group.stream.rt
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.consumers = slices.DeleteFunc(rt.consumers, func(other *Consumer) bool { return other == c })
	return err
}

// ConsumerStats are the counters of a [Consumer] since [Group.Consume], over all its restarts.
type ConsumerStats struct {
	// Delivered counts calls of the handler.
	Delivered int64
	// HandlerTime is the time spent in calls of the handler that have ended.
	HandlerTime time.Duration
	// Acked counts records that an acknowledgement of this member ended.
	Acked int64
	// NotOwned counts acknowledgements that came too late: the record was not
	// pending any more, because a peer had taken it over and finished it, or the
	// group was gone.
	NotOwned int64
	// Failed counts handler calls that returned an error or panicked.
	Failed int64
	// Retried counts those of these calls after which the record waits for another attempt.
	Retried int64
	// LastFailure is the error of the last failed call, or nil.
	LastFailure error
	// Redelivered counts handler calls with Attempts above 1.
	Redelivered int64
	// Drained counts records found pending under the own name after a connect.
	Drained int64
	// Reclaimed counts records taken over from peers.
	Reclaimed int64
	// Recovered counts handler calls for records read from the archive, because
	// a trim had been faster than the group.
	Recovered int64
	// Dead counts records moved to the dead stream.
	Dead int64
	// Lost counts ranges that were reported as lost.
	Lost int64
	// Reconnects counts lost connections.
	Reconnects int64

	// Member is the name under which the consumer is a member now; "" while it has
	// none, as a standby of an ordered group.
	Member string
	// LastReply is the time of the server's last reply to this member, or zero before the
	// first one. While Handling is zero, an age above three times ConsumerConfig.Block means that the member
	// is cut off.
	LastReply time.Time
	// Paused is true once the consumer has stopped working because its group is paused.
	// LastReply grows old meanwhile.
	Paused bool
	// Waiting counts failed records that wait for their backoff.
	Waiting int
	// Queued counts records that were read and whose handlers have not begun.
	Queued int
	// Running counts handler calls that run, and Handling is the lowest record among
	// them, the zero ID if none does.
	Running  int
	Handling evtlog.ID
}

// Stats returns the counters of the consumer.
func (c *Consumer) Stats() ConsumerStats { return ConsumerStats(c.actor.Stats()) }

// NoDelay as [ConsumerConfig.Delay] ends the delay of a group. A Delay of zero does not: a group
// rejects such a member, so that a forgotten setting cannot handle all waiting records at once.
const NoDelay = streamconsumer.NoDelay

// checkDelay returns a [*evtlog.ConfigError] if the stream may remove a record before it is due.
func (s StreamConfig) checkDelay(delay time.Duration) error {
	return lifecycle.Lifetime{Stream: s.Name, Retention: s.Retention, Expire: s.Expire, Archived: s.Archive != nil}.CheckDelay(delay)
}

// caughtUpWithDue is caughtUp for a delayed group. top is the newest record that the group has read.
func (g *Group) caughtUpWithDue(ctx context.Context, delay time.Duration) (top evtlog.ID, done bool, err error) {
	// This comes first: a record that is read in between is then pending.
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
