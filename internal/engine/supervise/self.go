package supervise

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/notice"
)

// maxRepeatBackoff limits the delay of [Self.Repeat] after failures, so that an actor resumes
// within five seconds after its server recovers.
const maxRepeatBackoff = 4 * time.Second

var errGoexit = errors.New("runtime.Goexit in the component")

// Self owns the context, goroutines and timers of one incarnation of an actor, that is, from one
// start to the next restart or stop. After, Repeat and Wait may be called only from the actor's
// Receive method. The other methods are safe for concurrent use.
type Self struct {
	// Component is the actor's handle, which stays valid across restarts.
	Component *Component

	actor              actor.Actor
	ctx, workCtx       context.Context
	cancel, cancelWork context.CancelCauseFunc
	goroutines         sync.WaitGroup
	timers             map[any]*time.Timer
	failures           int // consecutive errors passed to Repeat
	readyAt            atomic.Pointer[time.Time]
}

// envelope wraps each message. If to is set, only that incarnation receives the message, so that
// timers from before a restart have no effect.
type envelope struct {
	to      *Self
	message any
}

// unwrappedContext presents the message inside an envelope to the actor.
type unwrappedContext struct {
	actor.Context
	message any
}

func (o unwrappedContext) Message() any { return o.message }

// fail is the message that makes an actor fail with err.
type fail struct{ err error }

// Receive passes a message to the wrapped actor, and reports a failure to the parent.
func (s *Self) Receive(ctx actor.Context) {
	if e, ok := ctx.Message().(envelope); ok {
		if e.to != nil && e.to != s {
			return
		}
		ctx = unwrappedContext{ctx, e.message}
	}
	switch m := ctx.Message().(type) {
	case fail:
		s.escalate(m.err)
	case *actor.Restarting, *actor.Stopping:
		// A panic here is recorded instead of escalated, because protoactor would treat it as a new
		// failure and never finish stopping.
		s.cancel(evtlog.ErrStopped)
		s.Component.recordStopError(s.deliver(ctx))
		s.Wait()
		s.cancelWork(evtlog.ErrStopped)
		for _, timer := range s.timers {
			timer.Stop()
		}
	case *actor.Stopped:
		s.Component.recordStopError(s.deliver(ctx))
		s.Component.markEnded()
	default:
		if err := s.deliver(ctx); err != nil {
			if request, ok := m.(interface{ Reply(error) }); ok {
				request.Reply(err)
			}
			s.escalate(err)
		}
	}
}

// deliver calls the actor and recovers a panic, because protoactor would discard the stack.
func (s *Self) deliver(ctx actor.Context) error {
	return Catch(func() error {
		if s.actor == nil {
			s.actor = s.Component.spec.New(s)
		}
		s.actor.Receive(ctx)
		return nil
	})
}

// escalate reports a failure in the way that protoactor expects, by panicking. protoactor then
// suspends the mailbox and calls the parent's [strategy].
func (s *Self) escalate(err error) {
	s.cancel(evtlog.ErrStopped)
	s.cancelWork(evtlog.ErrStopped)
	o := outcome{err: err}
	if at := s.readyAt.Load(); at != nil {
		o.ready, o.readyFor = true, time.Since(*at)
	}
	panic(failure{s.Component, o})
}

// Context returns a context that is cancelled, with the cause [evtlog.ErrStopped], as soon as the
// actor fails or is asked to stop.
func (s *Self) Context() context.Context { return s.ctx }

// WorkContext returns a context for work that should finish during a graceful shutdown, such as a
// running handler. It is cancelled shortly before the stop times out, or immediately if the actor
// fails.
func (s *Self) WorkContext() context.Context { return s.workCtx }

// WorkDeadline returns the time at which [Self.WorkContext] will be cancelled, or the zero time if
// the actor has not been asked to stop.
func (s *Self) WorkDeadline() (deadline time.Time) {
	s.Component.system.withLock(func() { deadline = s.Component.workDeadline })
	return deadline
}

// Send sends a message to this incarnation only. It never blocks.
func (s *Self) Send(message any) { s.Component.post(envelope{s, message}) }

// After sends a message to this incarnation after d. The message must be comparable, because an
// equal message that is already scheduled is rescheduled instead of being sent twice.
func (s *Self) After(d time.Duration, message any) {
	if timer, ok := s.timers[message]; ok {
		timer.Reset(d)
		return
	}
	s.timers[message] = time.AfterFunc(d, func() { s.Send(message) })
}

// Repeat reports the result of a periodic job and schedules the next tick. After an error, the
// delay is an exponential backoff. Otherwise the delay is the given interval with 10% jitter, so
// that many actors do not run simultaneously.
func (s *Self) Repeat(interval time.Duration, tick any, err error) {
	s.Report(err)
	if err != nil {
		s.After(Backoff{Max: maxRepeatBackoff}.Delay(s.failures, rand.Float64()), tick)
		s.failures++
		return
	}
	s.failures = 0
	s.After(time.Duration((0.9+0.2*rand.Float64())*float64(interval)), tick)
}

// Go calls f with [Self.Context] in a new goroutine. If f returns an error or panics, the actor
// fails as with [Self.Fail].
func (s *Self) Go(f func(ctx context.Context) error) {
	s.goroutines.Go(func() {
		err := errGoexit
		defer func() { s.Fail(err) }()
		err = Catch(func() error { return f(s.ctx) })
	})
}

// Wait waits for the goroutines of [Self.Go].
func (s *Self) Wait() { s.goroutines.Wait() }

// Fail makes the supervisor restart the actor, once the actor has handled the messages already in
// its mailbox. If the actor is stopping, Stop returns err instead. Fail ignores nil, and errors
// that only report the cancellation of [Self.Context].
func (s *Self) Fail(err error) {
	if err == nil {
		return
	}
	isCancellation := errors.Is(err, context.Canceled) || errors.Is(err, evtlog.ErrStopped)
	if isCancellation && s.ctx.Err() != nil {
		return
	}
	s.Component.recordStopError(err)
	s.Send(fail{err})
}

// Ready reports that the actor has started successfully. Further calls do nothing.
func (s *Self) Ready() {
	first := s.readyAt.CompareAndSwap(nil, new(time.Now()))
	if first {
		s.Report(nil)
		s.Component.markUp()
	}
}

// Report sets the actor's health without restarting it. An error sets the state to Degraded, or
// to Recovering if it wraps [evtlog.ErrRecovering]. A nil error sets it back to Ready if
// [Self.Ready] has been called.
func (s *Self) Report(err error) {
	switch {
	case errors.Is(err, evtlog.ErrRecovering):
		s.Component.setState(s.ctx, notice.Recovering, err)
	case err != nil:
		s.Component.setState(s.ctx, notice.Degraded, err)
	case s.readyAt.Load() != nil:
		s.Component.setState(s.ctx, notice.Ready, nil)
	}
}
