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

// The messages of the actor. Records are not among them: they go from the loop to the workers.
type (
	// connect is sent at the end of a backoff.
	connect struct{}
	// connected means that the loop has a name and a connection, and has joined the group.
	connected struct{}
	// stalled has the reason why the loop gets no new records, or nil.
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

// Receive decides when the loop runs and when it pauses. The loop is the one goroutine that has
// the private, blocking connection.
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
		a.retry(m.err)
	case standbyTick:
		a.checkStandby()
	case tick:
		if a.looping || a.standby && a.paused() {
			_ = a.followPause(a.ctx) // without a reply, the member stays as it is
		}
		a.self.After(untilTick(time.Now()), tick{})
	case pauseChanged:
		m.Reply(a.followPause(m.Context))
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
	// pauseInterval is the time between two checks of the group's pause.
	pauseInterval = time.Second
	// standbyInterval is the time between two standbyTicks. After standbyRefresh, a standby notes
	// the progress of the group again, in case it has to create the group.
	standbyInterval, standbyRefresh = 450 * time.Millisecond, time.Minute
	// reconnectMax is the longest pause between two connections, so that members are back
	// within five seconds of the server.
	reconnectMax = 4 * time.Second
	// healthyAfter is how long a loop must have run for its failure to count as the first.
	healthyAfter = time.Second
)

// untilTick returns the time until the next tick. All consumers of a process tick together, because
// waking an idle process costs more than the check.
func untilTick(now time.Time) time.Duration {
	return pauseInterval - now.Sub(now.Truncate(pauseInterval))
}

// memberActor is one incarnation of a [Consumer]. Its pending records are in Redis, and the next
// incarnation handles them first. Only Receive uses the fields beside member.
type memberActor struct {
	*member
	ready       bool
	problem     error // why it is degraded, apart from a pause
	failures    int   // of the loop, in a row
	looping     bool
	standby     bool
	loopStarted time.Time
	loopEnded   sync.WaitGroup
	panicked    bool // the loop has not returned; Receive reads it after loopEnded
	stopRenewal context.CancelFunc
}

// Spec returns the actor for a supervisor. Its start fails on an error that no retry can
// help, such as [evtlog.ErrWrongType] or [evtlog.ErrDenied]. After the start, an error makes
// it [notice.Degraded], and it connects again with backoff.
//
// A stop lets the running handlers finish, and sends the last acknowledgements. It cancels
// their contexts only when its time is nearly over; a restart cancels them at once. Records that
// were interrupted, or not begun, are given back to the group at once and lose no attempt.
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

// startRenewal renews outside the mailbox, because that must continue while a stop or a restart
// waits for the handlers.
func (a *memberActor) startRenewal() {
	var ctx context.Context
	ctx, a.stopRenewal = context.WithCancel(context.Background())
	a.self.Go(func(context.Context) error {
		defer a.lease.release()
		defer a.redrives.release()
		a.renewLoop(ctx)
		return nil
	})
}

// startLoop checks the pause first, so that a member of a paused group reads nothing.
func (a *memberActor) startLoop() {
	a.loopStarted = time.Now()
	a.standby = false
	if err := a.followPause(a.ctx); err != nil {
		a.retry(err)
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

// retry connects again after a backoff. That is no restart, which would cancel the handlers.
func (a *memberActor) retry(err error) {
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
	a.cfg.Logger.Warn("connection of the consumer ended", "err", err)
	a.report(err)
	if time.Since(a.loopStarted) > healthyAfter {
		a.failures = 0
	}
	a.self.After(supervise.Backoff{Max: reconnectMax}.Delay(a.failures, a.ports.rnd()), connect{})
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
	if works, _ := a.orderedMemberWorks(); works && time.Since(a.loopStarted) < standbyRefresh {
		a.standBy()
	} else {
		a.startLoop()
	}
}

// followPause pauses or resumes the member, as Redis says. The same command shows retried dead
// letters, the requests of operators, and the group's delay.
func (a *memberActor) followPause(ctx context.Context) error {
	signals, err := a.ports.log.Signals(ctx, a.cfg.Group)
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

// pause is one pause of the group, as the actor passes it to the loop.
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

// SyncPause makes a started consumer check now whether its group is paused, as it does each second.
// If the consumer is stopping, SyncPause waits for its end instead.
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

// AwaitPause follows [Consumer.SyncPause]. It waits until the running handlers have returned and
// their records are acknowledged. A read that waits for records delays that by up to [Config.Block].
func (c *Consumer) AwaitPause(ctx context.Context) error {
	if p := c.pause.Load(); p != nil {
		select {
		case <-p.reached.Done():
			return nil
		case <-ctx.Done():
			return fmt.Errorf("a handler still runs, or redis does not reply: %w", context.Cause(ctx))
		case <-p.ended:
		case <-c.component().Done():
		}
	}
	select {
	case <-c.component().Done():
		return nil
	default:
		return errors.New("it was resumed before all members had paused")
	}
}

// BeginSeek makes a started consumer act as if its group were paused, until end is called. Nothing
// is stored in Redis, so a crash during a seek leaves no pause behind.
func (c *Consumer) BeginSeek() (end func()) {
	c.component().Send(seekBegan{})
	return func() { c.component().Send(seekEnded{}) }
}

// rest runs while the group is paused and no handler runs. It releases the records whose handlers
// have not begun, and waits for the end of the pause.
func (m *member) rest() error {
	p := m.pause.Load()
	if p == nil {
		return nil
	}
	if err := m.conn.flush(); err != nil {
		return err
	}
	if err := m.giveBack(m.workers.takeQueued()); err != nil {
		return err
	}
	m.scan.restart()
	m.claims.endIdleness() // the group may be moved
	m.due.forget()
	p.reach()
	select {
	case <-p.ended:
	case <-m.ctx.Done():
		return nil
	}
	// The pause also ends if Redis loses it.
	if err := m.cfg.Positions.Restore(m.ctx, m.cfg.Group); err != nil {
		return err
	}
	return m.followRestoredPause()
}
