package supervise

import (
	"log/slog"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/notice"
)

// failure is the reason with which a child fails.
type failure struct {
	component *Component
	outcome   outcome
}

// strategy is the supervisor strategy of each parent: one for one, by the rules of [decide].
type strategy struct{ *System }

// HandleFailure implements [actor.SupervisorStrategy].
func (s strategy) HandleFailure(_ *actor.ActorSystem, parent actor.Supervisor, child *actor.PID, _ *actor.RestartStatistics, reason, _ any) {
	f, ok := reason.(failure)
	if !ok { // of a parent: a restart would stop its children
		s.log(slog.LevelError, "supervisor panicked", "panic", reason)
		parent.ResumeChildren(child)
		return
	}
	c, err := f.component, f.outcome.err
	if c.ctx.Err() != nil {
		c.recordStopError(err)
		return
	}
	v := decide(s.cfg.Policy, f.outcome, c.history, time.Now(), s.cfg.Rand())
	c.history = v.next
	if v.giveUp {
		c.setState(c.ctx, notice.Failed, &FailedError{Component: c.path, Restarts: v.next.attempts, Err: err})
		parent.StopChildren(child)
		return
	}
	s.update(func() { c.node.Restarts++ })
	c.setState(c.ctx, notice.Degraded, err)
	s.log(slog.LevelWarn, "component restarts", "component", c.path, "reason", err, "restarts", v.next.attempts, "delay", v.delay)
	s.emit(notice.Restarted{Component: c.path, Reason: err, Restarts: v.next.attempts, Delay: v.delay})
	time.AfterFunc(v.delay, func() {
		s.update(func() {
			if c.ctx.Err() == nil { // protoactor would revive a stopped actor
				parent.RestartChildren(child)
			}
		})
	})
}
