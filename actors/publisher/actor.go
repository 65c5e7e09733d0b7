package publisher

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// The actor's messages. Records bypass the mailbox and wait in the bounded queue.
type (
	// connect starts the writer. It is sent by the first append after an idle period, and when a
	// backoff ends.
	connect struct{}
	// connected reports that the writer has connected and resolved all appends whose replies were
	// lost.
	connected struct{}
	// healthChanged carries the writer's current error, or nil if the writer has recovered.
	healthChanged struct{ err error }
	// backlogChanged reports that the backlog of unarchived records has crossed a threshold.
	backlogChanged struct{}
	// backlogChecked reports that the goroutine that monitors the backlog has exited.
	backlogChecked struct{}
	// idleTick checks whether the connection is still in use.
	idleTick struct{}
	// disconnected reports that the writer has closed its idle connection and exited.
	disconnected struct{}
	// probeTick makes an idle, degraded publisher reconnect to check whether the fault has cleared.
	probeTick struct{}
	// writerFailed reports that the writer has exited with an error. attempts is the number of
	// connection attempts since the last reply from Redis.
	writerFailed struct {
		err      error
		attempts int
	}
)

// Receive starts and stops the writer, the goroutine that owns the Redis connection.
func (a *publisherActor) Receive(ctx actor.Context) {
	switch m := ctx.Message().(type) {
	case *actor.Started:
		a.queue.open()
		a.writer.attach(a.self.Send)
		a.begin()
		a.watchBacklog()
	case connect:
		a.startWriter()
	case connected:
		a.hasStarted, a.isConnected = true, true
		a.checkIdle()
		a.self.Ready()
		if a.writerErr == nil { // a backlog from before a restart may still degrade the publisher
			a.reportHealth()
		}
	case healthChanged:
		a.writerErr = m.err
		a.reportHealth()
	case backlogChanged:
		a.watchBacklog()
		a.reportHealth()
	case backlogChecked:
		a.isWatchingBacklog = false
		a.watchBacklog()
	case idleTick:
		a.checkIdle()
	case disconnected:
		a.isConnected = false
		a.connectOnNextRecord()
		if a.writer.healthErr != nil {
			a.self.After(probeInterval, probeTick{})
		}
	case probeTick:
		a.queue.requestRestart()
	case writerFailed:
		a.isConnected = false
		a.retry(m)
	case *actor.Stopping:
		a.drain()
	}
}

const (
	// idleTimeout is how long the connection stays open after the last append.
	idleTimeout = 5 * time.Second
	// probeInterval is the time between two probeTicks.
	probeInterval = time.Second
	// During a stop, drainTimeout limits how long the running writer may continue, and
	// finalAttemptTimeout limits one further connection attempt. Their sum is below the
	// supervisor's stop timeout, so that every waiting append receives a typed error.
	drainTimeout        = 5 * time.Second
	finalAttemptTimeout = 3 * time.Second
)

// backoff is the delay between connection attempts. It is shorter than the supervisor's restart
// backoff, because callers are waiting.
var backoff = supervise.Backoff{Min: 20 * time.Millisecond, Max: 3 * time.Second}

// publisherActor holds the state that is reset when the actor restarts. The queue and the writer's
// unresolved records belong to the [Publisher], so they survive a restart.
type publisherActor struct {
	*Publisher
	self *supervise.Self
	// workCtx is cancelled if the actor fails or a stop takes too long.
	workCtx     context.Context
	cancelWork  context.CancelFunc
	isConnected bool
	// writerErr is the error from the latest healthChanged message.
	writerErr error
	// isWatchingBacklog is true while a goroutine runs backpressure.watch.
	isWatchingBacklog bool
}

// Spec returns the specification from which a supervisor starts the actor "publisher". The actor is
// ready once it has connected to Redis, or immediately with [Config.StartIdle]. A permanent error,
// such as a wrong password, fails the start. After the start, an error makes the actor
// [notice.Degraded], and the actor reconnects with backoff.
//
// When the actor stops, it rejects new appends and sends the queued records and announcements. An
// append whose outcome is still unknown then returns an [*evtlog.UncertainError].
func (p *Publisher) Spec() supervise.Spec {
	return supervise.Spec{
		Name: "publisher", Stage: supervise.Publishers,
		New: func(self *supervise.Self) actor.Actor {
			a := &publisherActor{Publisher: p, self: self}
			a.workCtx, a.cancelWork = context.WithCancel(self.WorkContext())
			return a
		},
		Depth: func() int { return p.Stats().Queued },
	}
}

// begin connects even if no record is queued, because a wrong configuration must fail the start,
// and a restart may have left records unresolved. Config.StartIdle skips this on the first start.
func (a *publisherActor) begin() {
	if a.hasStarted || !a.cfg.StartIdle {
		a.startWriter()
		return
	}
	a.hasStarted = true
	a.connectOnNextRecord()
	a.self.Ready()
}

func (a *publisherActor) connectOnNextRecord() {
	a.queue.onNextRecord(func() { a.self.Send(connect{}) })
}

func (a *publisherActor) startWriter() {
	a.self.Go(func(ctx context.Context) error {
		if err := a.writer.run(ctx, a.workCtx); err != nil {
			a.self.Send(writerFailed{err, a.writer.connectAttempts})
		} else {
			a.self.Send(disconnected{})
		}
		return nil
	})
}

// watchBacklog starts a goroutine that monitors the backlog of unarchived records, if one is
// needed.
func (a *publisherActor) watchBacklog() {
	if a.isWatchingBacklog || !a.backpressure.needsCheck() {
		return
	}
	a.isWatchingBacklog = true
	a.self.Go(func(ctx context.Context) error {
		a.backpressure.watch(ctx, func() { a.self.Send(backlogChanged{}) })
		a.self.Send(backlogChecked{})
		return nil
	})
}

func (a *publisherActor) reportHealth() {
	if a.writerErr != nil {
		a.self.Report(a.writerErr)
		return
	}
	a.self.Report(a.backpressure.err())
}

// checkIdle asks the writer to exit if it has received no reply for idleTimeout. The connection
// made at startup is therefore closed immediately, unless records are waiting.
func (a *publisherActor) checkIdle() {
	if !a.isConnected {
		return
	}
	left := a.idleTimeout - time.Since(time.Unix(0, a.stats.lastReply.Load()))
	if left <= 0 {
		a.queue.requestExit()
		left = a.idleTimeout
	}
	a.self.After(left, idleTick{})
}

// retry restarts the writer after a failure, unless a permanent error occurred during startup.
func (a *publisherActor) retry(f writerFailed) {
	switch {
	case !a.hasStarted && redislog.Classify(f.err) == redislog.Terminal:
		err := supervise.Terminal(f.err)
		a.queue.close(err)
		a.self.Fail(err)
	case f.attempts == 0:
		a.startWriter()
	default:
		a.self.After(backoff.Delay(f.attempts-1, rand.Float64()), connect{})
	}
}

// drain closes the queue and waits for the writer to finish. If records remain, drain connects once
// more to send them. Every waiting caller then receives a result, even after a panic.
func (a *publisherActor) drain() {
	reason := a.queue.close(evtlog.ErrStopped)
	defer time.AfterFunc(drainTimeout, a.cancelWork).Stop()
	a.self.Wait()
	defer func() { a.self.Fail(a.writer.failRemaining(reason)) }()
	if a.hasStarted && (len(a.writer.resolver.records) > 0 || a.writer.hasWork()) {
		ctx, cancel := context.WithTimeout(context.Background(), finalAttemptTimeout)
		defer cancel()
		_ = a.writer.run(ctx, ctx) // run has logged the error
	}
	a.writer.ids.release(a.workCtx)
}
