package streamconsumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// These are the actor's messages. Records bypass the mailbox, and go directly from the loop to the
// workers.
type (
	// connect is sent at the end of a backoff.
	connect struct{}
	// connected means that the loop has a name and a connection, and has joined the group.
	connected struct{}
	// stalled carries the reason why the loop is receiving no new records, or nil once it receives
	// them again.
	stalled struct{ err error }
	// failed means that the loop has ended with an error. The handlers continue.
	failed struct{ err error }
	// standbyTick checks whether the working member of an ordered group has left.
	standbyTick struct{}
	// tick checks whether another process has paused or resumed the group, or retried dead letters.
	tick struct{}
	// pauseChanged means that this process has paused or resumed the group.
	pauseChanged struct{ supervise.Request }
	// seekBegan and seekEnded enclose a move of the group by this process.
	seekBegan struct{}
	seekEnded struct{}
)

// Receive starts, pauses and reconnects the loop, which is the goroutine that owns the blocking
// connection.
func (a *memberActor) Receive(ctx actor.Context) {
	switch m := ctx.Message().(type) {
	case *actor.Started:
		a.current.Store(a.member)
		a.startRenewal()
		a.startLoop()
		a.self.After(untilTick(time.Now()), tick{})
	case connect:
		a.startLoop()
	case connected:
		a.ready = true
		a.self.Ready()
		a.report(nil)
	case stalled:
		a.report(m.err)
	case failed:
		a.reconnect(m.err)
	case standbyTick:
		a.checkStandby()
	case tick:
		if a.looping || a.standby && a.paused() {
			_ = a.applySignals(a.ctx) // after an error, keep the current state
		}
		a.self.After(untilTick(time.Now()), tick{})
	case pauseChanged:
		m.Reply(a.applySignals(m.Context))
	case seekBegan:
		a.seeks++
	case seekEnded:
		a.seeks--
		a.self.After(0, tick{})
	case *actor.Restarting, *actor.Stopping:
		a.leave()
	}
}

const (
	// signalInterval is how often the actor polls the group's signals, such as a pause.
	signalInterval = time.Second
	// A standby checks the active member's lease every standbyInterval. Every standbyRefresh it
	// also rereads the group's progress, in case it has to recreate the group.
	standbyInterval, standbyRefresh = 450 * time.Millisecond, time.Minute
	// maxReconnectBackoff is chosen so that a member reconnects within five seconds after Redis
	// recovers.
	maxReconnectBackoff = 4 * time.Second
	// healthyAfter is how long the loop must run before the reconnect backoff is reset.
	healthyAfter = time.Second
)

// untilTick returns the time until the next tick. All consumers of a process tick together, because
// waking an idle process costs more than the check.
func untilTick(now time.Time) time.Duration {
	return signalInterval - now.Sub(now.Truncate(signalInterval))
}

// memberActor is the actor of one incarnation of a [Consumer]. Only Receive uses the fields after
// member.
type memberActor struct {
	*member
	ready       bool
	problem     error // why it is degraded, apart from a pause
	failures    int   // consecutive failures of the loop
	looping     bool
	standby     bool
	loopStarted time.Time
	loopEnded   sync.WaitGroup
	panicked    bool // the loop has not returned; Receive reads it after loopEnded
	stopRenewal context.CancelFunc
}

// Spec returns the actor to start under a supervisor. The start fails on a permanent error, such as
// [evtlog.ErrWrongType] or [evtlog.ErrDenied]. Later errors make the actor [notice.Degraded] while
// it reconnects with backoff.
//
// Stopping the actor lets running handlers finish until shortly before the deadline, and sends the
// last acknowledgements. A restart cancels the handlers immediately. In both cases, unfinished
// records are released to the group without using up an attempt.
func (c *Consumer) Spec() supervise.Spec {
	return supervise.Spec{
		Name: cmp.Or(c.cfg.Name, "member"), Stage: supervise.Consumers,
		New: func(self *supervise.Self) actor.Actor {
			m := newMember(self.Context(), self.WorkContext(), c)
			m.self = self
			return &memberActor{member: m}
		},
		Depth: func() int { return c.Stats().Queued },
	}
}

// startRenewal renews the member's claims in a separate goroutine, because renewals must continue
// while Receive waits for the handlers to stop.
func (a *memberActor) startRenewal() {
	var ctx context.Context
	ctx, a.stopRenewal = context.WithCancel(context.Background())
	a.self.Go(func(context.Context) error {
		defer a.lease.release(a.ctx)
		defer a.redrives.lease.Release(a.ctx)
		a.renewLoop(ctx)
		return nil
	})
}

// startLoop checks the pause first, so that a member of a paused group reads nothing.
func (a *memberActor) startLoop() {
	a.loopStarted = time.Now()
	a.standby = false
	if err := a.applySignals(a.ctx); err != nil {
		a.reconnect(err)
		return
	}
	a.looping = true
	a.loopEnded.Add(1)
	a.self.Go(func(context.Context) error {
		defer a.loopEnded.Done()
		a.panicked = true
		err := a.serve()
		a.panicked = false
		a.self.Send(failed{err})
		return nil
	})
}

// reconnect restarts the loop after a backoff. It does not restart the actor, which would cancel
// the running handlers.
func (a *memberActor) reconnect(err error) {
	a.looping = false
	if a.stopping() {
		return
	}
	if errors.Is(err, errStandby) {
		a.standBy()
		return
	}
	if class := redislog.Classify(err); !a.ready && (class == redislog.Terminal || class == redislog.Caller) {
		a.self.Fail(supervise.Terminal(err))
		return
	}
	a.count.reconnects.Add(1)
	if !errors.Is(err, evtlog.ErrRecovering) { // the report shows what the recovery is waiting for
		a.cfg.Logger.Warn("consumer connection lost", "err", err)
	}
	a.report(err)
	if time.Since(a.loopStarted) > healthyAfter {
		a.failures = 0
	}
	a.self.After(supervise.Backoff{Max: maxReconnectBackoff}.Delay(a.failures, a.ports.rnd()), connect{})
	a.failures++
}

// standBy leaves the work to another member of the ordered group. A standby is healthy.
func (a *memberActor) standBy() {
	a.ready, a.standby = true, true
	a.failures = 0
	a.count.lastReply.Store(time.Now().UnixNano())
	a.self.Ready()
	a.report(nil)
	a.self.After(standbyInterval, standbyTick{})
}

// checkStandby starts the loop if the name may be free. The loop reports errors.
func (a *memberActor) checkStandby() {
	if works, _ := a.orderedMemberIsActive(); works && time.Since(a.loopStarted) < standbyRefresh {
		a.standBy()
	} else {
		a.startLoop()
	}
}

// applySignals reads the group's signals from Redis and acts on them: a pause, retried dead
// letters, operators' requests, and the group's delay.
func (a *memberActor) applySignals(ctx context.Context) error {
	signals, err := a.readSignals(ctx)
	if err != nil {
		return err
	}
	if signals.Redrive {
		a.redrives.markDue()
	}
	released := a.requests.observe(signals.Pending)
	if released {
		a.recheck()
	}
	a.notes.stored.Store(signals.Pending.HasNotes)
	delayChanged := a.delay.observe(signals)
	if delayChanged && a.ready {
		a.report(a.problem)
	}
	paused := signals.Paused || a.seeks > 0
	switch {
	case paused == a.paused():
		return nil
	case paused:
		a.pause.Store(newPause())
	default:
		close(a.pause.Swap(nil).ended)
	}
	a.report(a.problem)
	return nil
}

func (a *memberActor) report(problem error) {
	a.problem = problem
	if err := a.delay.disagreement(a.cfg.Group); err != nil && a.ready {
		problem = errors.Join(problem, err)
	}
	if a.ready && a.paused() {
		problem = evtlog.ErrPaused
		if a.standby {
			a.pause.Load().reach() // it has no work to finish
		}
	}
	a.self.Report(problem)
}

// leave waits for the loop and the handlers. Then it gives up the member's name.
func (a *memberActor) leave() {
	defer a.stopRenewal()
	defer a.awaitHandlers()
	a.loopEnded.Wait()
	if a.panicked {
		a.stopAfterPanic()
	}
}

// pause coordinates one pause of the group between the actor and the loop.
type pause struct {
	// reached is done once the member has stopped working. The loop calls reach.
	reached context.Context
	reach   context.CancelFunc
	ended   chan struct{}
}

func newPause() *pause {
	reached, reach := context.WithCancel(context.Background())
	return &pause{reached, reach, make(chan struct{})}
}

func (c *Consumer) paused() bool { return c.pause.Load() != nil }

// component returns the address of the actor, which must have been started.
func (c *Consumer) component() *supervise.Component { return c.current.Load().self.Component }

// SyncPause makes a started consumer check immediately whether its group is paused, instead of
// within a second. If the consumer is stopping, SyncPause waits until it has stopped.
func (c *Consumer) SyncPause(ctx context.Context) error {
	if err := supervise.Ask[pauseChanged](ctx, c.component()); !errors.Is(err, evtlog.ErrStopped) {
		return err
	}
	select {
	case <-c.component().Done():
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// AwaitPause waits until a paused consumer's handlers have returned and their records are
// acknowledged. Call [Consumer.SyncPause] first. A blocking read can delay the pause by up to
// [Config.Block].
func (c *Consumer) AwaitPause(ctx context.Context) error {
	if p := c.pause.Load(); p != nil {
		select {
		case <-p.reached.Done():
			return nil
		case <-ctx.Done():
			return fmt.Errorf("a handler is still running, or Redis is unavailable: %w", context.Cause(ctx))
		case <-p.ended:
		case <-c.component().Done():
		}
	}
	select {
	case <-c.component().Done():
		return nil
	default:
		return errors.New("the group was resumed before all consumers had paused")
	}
}

// BeginSeek makes a started consumer act as if its group were paused, until end is called. Nothing
// is stored in Redis, so a crash during a seek leaves no pause behind.
func (c *Consumer) BeginSeek() (end func()) {
	c.component().Send(seekBegan{})
	return func() { c.component().Send(seekEnded{}) }
}

// waitWhilePaused releases the queued records and waits until the group is resumed. No handler may
// be running.
func (m *member) waitWhilePaused() error {
	p := m.pause.Load()
	if p == nil {
		return nil
	}
	if err := m.conn.flush(); err != nil {
		return err
	}
	if err := m.releaseRecords(m.workers.takeQueued()); err != nil {
		return err
	}
	m.scan.restart()
	m.claims.endIdleness() // the group may be moved
	m.due.forget()
	p.reach()
	select {
	case <-p.ended:
		return m.checkEpoch(m.ctx)
	case <-m.ctx.Done():
		return nil
	}
}
