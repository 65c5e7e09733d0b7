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

// failure is the panic value that carries an actor's error to its parent's strategy.
type failure struct {
	component *Component
	outcome   outcome
}

// strategy is the supervisor strategy of every parent. It restarts only the child that failed,
// according to [decideRestart].
type strategy struct{ *System }

// HandleFailure implements [actor.SupervisorStrategy].
func (s strategy) HandleFailure(_ *actor.ActorSystem, parent actor.Supervisor, child *actor.PID, _ *actor.RestartStatistics, reason, _ any) {
	f, ok := reason.(failure)
	if !ok {
		// A component that only supervises has panicked. Restarting it would stop its children.
		s.log(slog.LevelError, "supervisor panicked", "panic", reason)
		parent.ResumeChildren(child)
		return
	}
	c, err := f.component, f.outcome.err
	if c.ctx.Err() != nil {
		c.recordStopError(err)
		return
	}
	v := decideRestart(s.cfg.Policy, f.outcome, c.history, time.Now(), s.cfg.Rand())
	c.history = v.next
	if v.giveUp {
		c.setState(c.ctx, notice.Failed, &FailedError{Component: c.path, Restarts: v.next.attempts, Err: err})
		parent.StopChildren(child)
		return
	}
	s.withLock(func() { c.node.Restarts++ })
	c.setState(c.ctx, notice.Degraded, err)
	s.log(slog.LevelWarn, "restarting component", "component", c.path, "reason", err, "restarts", v.next.attempts, "delay", v.delay)
	s.emit(notice.Restarted{Component: c.path, Reason: err, Restarts: v.next.attempts, Delay: v.delay})
	time.AfterFunc(v.delay, func() {
		s.withLock(func() {
			if c.ctx.Err() == nil { // protoactor would revive a stopped actor
				parent.RestartChildren(child)
			}
		})
	})
}

// outcome describes how an incarnation ended.
type outcome struct {
	// err is the error or the recovered panic.
	err error
	// ready reports whether the incarnation called Ready, and readyFor is how long it ran after
	// that call.
	ready    bool
	readyFor time.Duration
}

// restartHistory records the recent restarts of a component.
type restartHistory struct {
	// wasReady is true once the component has been ready.
	wasReady bool
	// attempts counts restarts since the last healthy period.
	attempts int
	// recentPanics contains the times of the panics within Policy.Within, oldest first.
	recentPanics []time.Time
}

type restartDecision struct {
	// giveUp is true if the actor must not be restarted. Otherwise the actor restarts after delay.
	giveUp bool
	delay  time.Duration
	// next is the history to use for the next decision.
	next restartHistory
}

// decideRestart decides whether and when a failed actor restarts. The defaults must already be
// applied to p, and rnd is a random number in [0, 1).
func decideRestart(p Policy, o outcome, h restartHistory, now time.Time, rnd float64) restartDecision {
	h.wasReady = h.wasReady || o.ready
	if IsTerminal(o.err) && !h.wasReady {
		return restartDecision{giveUp: true, next: h}
	}
	if o.ready && o.readyFor >= p.Healthy {
		h = restartHistory{wasReady: true}
	}
	if isPanic(o.err) {
		h.recentPanics = timesAfter(h.recentPanics, now.Add(-p.Within))
		if len(h.recentPanics) >= p.MaxRestarts {
			return restartDecision{giveUp: true, next: h}
		}
		h.recentPanics = append(h.recentPanics, now)
	}
	delay := Backoff{Min: p.Min, Max: p.Max}.Delay(h.attempts, rnd)
	h.attempts++
	return restartDecision{delay: delay, next: h}
}

// isPanic reports whether err comes from a panic or runtime.Goexit. Only these failures count
// towards Policy.MaxRestarts.
func isPanic(err error) bool {
	var panicked *PanicError
	return errors.As(err, &panicked) || errors.Is(err, errGoexit)
}

// timesAfter returns a copy of the times after from.
func timesAfter(times []time.Time, from time.Time) []time.Time {
	return slices.DeleteFunc(slices.Clone(times), func(t time.Time) bool { return !t.After(from) })
}

// Backoff computes exponentially growing delays with full jitter, for restarts and reconnects. It
// stores no state. The zero value has limits from 100 ms to 10 s.
type Backoff struct {
	// Min is the upper limit of the first delay. The limit doubles with each attempt, up to Max.
	Min, Max time.Duration
}

// Delay returns the delay before a retry, where attempt counts from 0. The limit is multiplied by
// rnd, a random number in [0, 1), so that the clients of a failed server do not all reconnect
// simultaneously.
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

// MergeCancel returns a child of ctx that is also cancelled when other ends.
func MergeCancel(ctx, other context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	free := context.AfterFunc(other, cancel)
	return ctx, func() { free(); cancel() }
}
