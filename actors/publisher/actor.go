package publisher

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// The messages of the actor. Records are not among them: they wait in the bounded queue.
type (
	// connect is sent by the first append after an idle time, and at the end of a backoff.
	connect struct{}
	// connected means that the writer has a connection, and no unresolved append.
	connected struct{}
	// healthChanged has the reason why the publisher is degraded, or nil.
	healthChanged struct{ err error }
	// backlogChanged means that the backlog needs checks, or that its health has changed.
	backlogChanged struct{}
	// backlogChecked means that the checks of the backlog have ended.
	backlogChecked struct{}
	// idleTick checks whether the connection is still in use.
	idleTick struct{}
	// disconnected means that the writer has closed its idle connection, and has ended.
	disconnected struct{}
	// probeTick connects a degraded publisher that is idle, to find out whether the fault is gone.
	probeTick struct{}
	// failed means that the writer has ended with an error. attempts counts its connections since
	// the last reply.
	failed struct {
		err      error
		attempts int
	}
)

// Receive decides when the writer runs. The writer is the one goroutine that has the connection.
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
		a.started, a.online = true, true
		a.checkIdle()
		a.self.Ready()
		if a.writerErr == nil { // the backlog outlives a restart
			a.reportHealth()
		}
	case healthChanged:
		a.writerErr = m.err
		a.reportHealth()
	case backlogChanged:
		a.watchBacklog()
		a.reportHealth()
	case backlogChecked:
		a.watching = false
		a.watchBacklog()
	case idleTick:
		a.checkIdle()
	case disconnected:
		a.online = false
		a.connectOnNextRecord()
		if a.writer.reported != nil {
			a.self.After(probeInterval, probeTick{})
		}
	case probeTick:
		a.queue.wakeEarly()
	case failed:
		a.online = false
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
	// drainTimeout limits the writing during a stop, and lastTimeout the one further connection.
	// Together they are below the supervisor's timeout, so that every append gets a typed error.
	drainTimeout = 5 * time.Second
	lastTimeout  = 3 * time.Second
)

// backoff is the pause between two connections. It is shorter than the supervisor's, because
// callers wait.
var backoff = supervise.Backoff{Min: 20 * time.Millisecond, Max: 3 * time.Second}

// publisherActor is one incarnation. The queue and the writer's unresolved records belong to the
// [Publisher], and outlive it.
type publisherActor struct {
	*Publisher
	self *supervise.Self
	// work ends if the actor fails, or if a stop takes too long.
	work   context.Context
	abort  context.CancelFunc
	online bool
	// writerErr is the last healthChanged.
	writerErr error
	// watching is true while a goroutine checks the backlog.
	watching bool
}

// Spec returns the actor for a supervisor. It is ready once it has connected. Its start fails if
// the server rejects it for a reason that only a person can change, such as a wrong password.
// After the start, an error makes it [notice.Degraded], and it connects again with backoff.
//
// A stop rejects new appends, writes the queued ones, and publishes the announcements. Appends
// whose outcome is not known by then end with an [*evtlog.UncertainError].
func (p *Publisher) Spec() supervise.Spec {
	return supervise.Spec{
		Name: "publisher", Stage: supervise.Publishers,
		New: func(self *supervise.Self) actor.Actor {
			a := &publisherActor{Publisher: p, self: self}
			a.work, a.abort = context.WithCancel(self.WorkContext())
			return a
		},
		Depth: func() int { return p.Stats().Queued },
	}
}

// begin connects, also without records: a wrong configuration must fail the start, and a restart may have
// left records unresolved.
func (a *publisherActor) begin() {
	if a.started || !a.cfg.StartIdle {
		a.startWriter()
		return
	}
	a.started = true
	a.connectOnNextRecord()
	a.self.Ready()
}

func (a *publisherActor) connectOnNextRecord() {
	a.queue.onNextRecord(func() { a.self.Send(connect{}) })
}

func (a *publisherActor) startWriter() {
	a.self.Go(func(ctx context.Context) error {
		if err := a.writer.run(ctx, a.work); err != nil {
			a.self.Send(failed{err, a.writer.attempts})
		} else {
			a.self.Send(disconnected{})
		}
		return nil
	})
}

// watchBacklog starts the checks of the backlog, if it needs them.
func (a *publisherActor) watchBacklog() {
	if a.watching || !a.backpressure.needsCheck() {
		return
	}
	a.watching = true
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

// checkIdle ends a writer that has had no reply for idleTimeout. So the connection of the start is
// closed at once, unless records wait.
func (a *publisherActor) checkIdle() {
	if !a.online {
		return
	}
	left := a.idleTimeout - time.Since(time.Unix(0, a.stats.lastReply.Load()))
	if left <= 0 {
		a.queue.dismissWriter()
		left = a.idleTimeout
	}
	a.self.After(left, idleTick{})
}

func (a *publisherActor) retry(f failed) {
	switch {
	case !a.started && redislog.Classify(f.err) == redislog.Terminal:
		err := supervise.Terminal(fmt.Errorf("publisher: %s: %w", a.name, f.err))
		a.queue.close(err)
		a.self.Fail(err)
	case f.attempts == 0:
		a.startWriter()
	default:
		a.self.After(backoff.Delay(f.attempts-1, rand.Float64()), connect{})
	}
}

// drain lets the writer finish. If records are left, it connects once more. Then every caller gets
// a result, also after a panic.
func (a *publisherActor) drain() {
	reason := a.queue.close(evtlog.ErrStopped)
	defer time.AfterFunc(drainTimeout, a.abort).Stop()
	a.self.Wait()
	defer func() { a.self.Fail(a.writer.giveUp(reason)) }()
	if a.started && (len(a.writer.unresolved) > 0 || a.writer.hasWork()) {
		ctx, cancel := context.WithTimeout(context.Background(), lastTimeout)
		defer cancel()
		_ = a.writer.run(ctx, ctx) // it has logged the error
	}
}
