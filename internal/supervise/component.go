package supervise

import (
	"context"
	"errors"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
)

// component is the actor of one Spec. It starts Run on a goroutine of its own, and
// again after a failure. Receive only handles short messages, and never waits.
type component struct {
	system *System
	spec   Spec
	pid    *actor.PID
	// up is closed when the component is ready for the first time, or has ended. ended is
	// closed when it has ended for good.
	up, ended chan struct{}

	// The actor alone uses these. run is nil during the pause before a restart.
	run      *run
	history  history
	pause    *time.Timer
	overdue  *time.Timer
	workOver *time.Timer
	stopping bool

	// System.mu guards these.
	node    Node
	stopErr error
	// abandoned is true if Run had not returned within its time to stop.
	abandoned bool
}

// late is embedded in every message: each may meet an actor that has ended, which the
// actor library must not log.
type late struct{}

// IgnoreDeadLetterLogging implements the actor library's marker interface.
func (late) IgnoreDeadLetterLogging() {}

type (
	runReady struct {
		late
		run *run
	}
	runReport struct {
		late
		run *run
		err error
	}
	runEnded struct {
		late
		run     *run
		outcome outcome
	}
	pauseOver struct{ late }
	stop      struct {
		late
		within time.Duration
	}
	stopOverdue struct{ late }
)

// Receive implements actor.Actor.
func (c *component) Receive(ctx actor.Context) {
	switch m := ctx.Message().(type) {
	case *actor.Started:
		c.setState(evtlog.Starting, nil)
		c.start()
	case pauseOver:
		if !c.hasEnded() {
			c.start()
		}
	case runReady:
		if m.run == c.run {
			c.setState(evtlog.Ready, nil)
			c.isUp()
		}
	case runReport:
		if m.run == c.run {
			c.report(m.err)
		}
	case runEnded:
		if m.run == c.run {
			c.runEnded(m.outcome)
		}
	case stop:
		c.stop(m.within)
	case stopOverdue:
		c.system.update(func() { c.abandoned = true })
		c.end(evtlog.Stopped, nil)
	}
}

func (c *component) start() {
	ctx, cancel := context.WithCancelCause(context.Background())
	work, interrupt := context.WithCancelCause(c.system.work)
	c.run = &run{component: c, cancel: cancel, interrupt: interrupt}
	ctx = context.WithValue(ctx, reportKey{}, c.run.report)
	go c.run.do(context.WithValue(ctx, workKey{}, work))
}

func (c *component) report(err error) {
	switch {
	case err != nil:
		c.setState(evtlog.Degraded, err)
	case c.run.readyAt.Load() != nil:
		c.setState(evtlog.Ready, nil)
	}
}

func (c *component) runEnded(o outcome) {
	c.run.cancel(evtlog.ErrStopped)
	c.run.interrupt(evtlog.ErrStopped)
	c.run = nil
	if c.stopping {
		c.workOver.Stop()
		c.overdue.Stop()
		c.system.update(func() { c.stopErr = o.err })
		c.end(evtlog.Stopped, o.err)
		return
	}
	v := decide(c.system.cfg.Policy, o, c.history, time.Now(), c.system.cfg.Rand())
	c.history = v.next
	switch v.action {
	case finish:
		c.end(evtlog.Stopped, nil)
	case giveUp:
		c.end(evtlog.Failed, &FailedError{Component: c.spec.Name, Restarts: c.history.attempts, Err: o.err})
	case restart:
		c.system.update(func() { c.node.Restarts++ })
		c.setState(evtlog.Degraded, o.err)
		c.system.logger.Warn("component restarts", "component", c.spec.Name, "reason", o.err, "restarts", c.history.attempts, "delay", v.delay)
		c.system.emit(evtlog.Restarted{Component: c.spec.Name, Reason: o.err, Restarts: c.history.attempts, Delay: v.delay})
		c.pause = time.AfterFunc(v.delay, func() { c.tell(pauseOver{}) })
	}
}

func (c *component) stop(within time.Duration) {
	if c.stopping || c.hasEnded() {
		return
	}
	c.stopping = true
	if c.run == nil {
		if c.pause != nil {
			c.pause.Stop()
		}
		c.end(evtlog.Stopped, nil)
		return
	}
	c.run.cancel(evtlog.ErrStopped)
	interrupt := c.run.interrupt
	c.workOver = time.AfterFunc(workShare(within), func() { interrupt(evtlog.ErrStopped) })
	c.overdue = time.AfterFunc(within, func() { c.tell(stopOverdue{}) })
}

// end is the last state of a component. Messages that come later find no run.
func (c *component) end(state evtlog.State, err error) {
	if c.hasEnded() {
		return
	}
	c.run = nil
	c.setState(state, err)
	c.isUp()
	close(c.ended)
}

func (c *component) hasEnded() bool {
	select {
	case <-c.ended:
		return true
	default:
		return false
	}
}

func (c *component) isUp() {
	select {
	case <-c.up:
	default:
		close(c.up)
	}
}

func (c *component) tell(message any) { c.system.actors.Root.Send(c.pid, message) }

// run is one call of Spec.Run, on its own goroutine.
type run struct {
	component *component
	cancel    context.CancelCauseFunc
	interrupt context.CancelCauseFunc // of its WorkContext
	readyAt   atomic.Pointer[time.Time]
}

var errGoexit = errors.New("runtime.Goexit in the component")

func (r *run) do(ctx context.Context) {
	err := errGoexit
	defer func() {
		if v := recover(); v != nil {
			err = &PanicError{Value: v, Stack: debug.Stack()}
		}
		if ctx.Err() != nil && (errors.Is(err, context.Canceled) || errors.Is(err, evtlog.ErrStopped)) {
			err = nil
		}
		o := outcome{err: err}
		if at := r.readyAt.Load(); at != nil {
			o.ready, o.readyFor = true, time.Since(*at)
		}
		r.component.tell(runEnded{run: r, outcome: o})
	}()
	err = r.component.spec.Run(ctx, r.ready)
}

func (r *run) ready() {
	now := time.Now()
	if r.readyAt.CompareAndSwap(nil, &now) {
		r.component.tell(runReady{run: r})
	}
}

func (r *run) report(err error) { r.component.tell(runReport{run: r, err: err}) }
