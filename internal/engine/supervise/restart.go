package supervise

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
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

// outcome is the end of an incarnation.
type outcome struct {
	// err is its error or its panic.
	err error
	// ready is true if it had called Ready. readyFor is the time from that call to its end.
	ready    bool
	readyFor time.Duration
}

// history has the recent restarts of a component.
type history struct {
	// started is true once the component has been ready.
	started bool
	// attempts counts restarts since the last healthy period.
	attempts int
	// recent holds the times of the restarts after a panic that are inside Policy.Within,
	// oldest first.
	recent []time.Time
}

type verdict struct {
	// giveUp is true if the actor has failed for good. Otherwise it restarts after delay.
	giveUp bool
	delay  time.Duration
	// next replaces the history.
	next history
}

// decide is the restart rule. p has its defaults, rnd is in [0, 1).
func decide(p Policy, o outcome, h history, now time.Time, rnd float64) verdict {
	h.started = h.started || o.ready
	if IsTerminal(o.err) && !h.started {
		return verdict{giveUp: true, next: h}
	}
	if o.ready && o.readyFor >= p.Healthy {
		h = history{started: true}
	}
	if isBug(o.err) {
		h.recent = since(h.recent, now.Add(-p.Within))
		if len(h.recent) >= p.MaxRestarts {
			return verdict{giveUp: true, next: h}
		}
		h.recent = append(h.recent, now)
	}
	delay := Backoff{Min: p.Min, Max: p.Max}.Delay(h.attempts, rnd)
	h.attempts++
	return verdict{delay: delay, next: h}
}

// isBug reports whether err is a panic. Only that uses up restarts.
func isBug(err error) bool {
	var panicked *PanicError
	return errors.As(err, &panicked) || errors.Is(err, errGoexit)
}

// since returns a copy of the times after from.
func since(times []time.Time, from time.Time) []time.Time {
	return slices.DeleteFunc(slices.Clone(times), func(t time.Time) bool { return !t.After(from) })
}

// Backoff is an exponential pause with full jitter. It is a plain value without
// state, for every loop that tries again: the supervisor's restarts as well as
// reconnects. The zero value means 100 ms to 10 s.
type Backoff struct {
	// Min is the ceiling of the first pause, Max the ceiling of all.
	Min, Max time.Duration
}

// Delay returns the pause before try number attempt, which counts from 0. rnd is
// a random number in [0, 1): the pause is that part of the ceiling, so that many
// clients of one failed server do not come back together.
func (b Backoff) Delay(attempt int, rnd float64) time.Duration {
	return time.Duration(rnd * float64(b.ceiling(attempt)))
}

func (b Backoff) ceiling(attempt int) time.Duration {
	c, limit := cmp.Or(b.Min, DefaultMin), cmp.Or(b.Max, DefaultMax)
	for ; attempt > 0 && c < limit; attempt-- {
		c *= 2
	}
	return min(c, limit)
}

// Wait returns nil after d, or the context's cause as soon as ctx ends.
func Wait(ctx context.Context, d time.Duration) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if d <= 0 {
		return nil
	}
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
