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

// maxRepeatPause limits the pause of [Self.Repeat] after failures, so that an actor works again
// within five seconds after its server does.
const maxRepeatPause = 4 * time.Second

var errGoexit = errors.New("runtime.Goexit in the component")

// Self is one incarnation of an actor. Only the actor's Receive calls After, Repeat and Wait.
// The other methods are safe for concurrent use.
type Self struct {
	// Component is the address of the actor across restarts.
	Component *Component

	actor             actor.Actor
	ctx, work         context.Context
	cancel, interrupt context.CancelCauseFunc
	goroutines        sync.WaitGroup
	timers            map[any]*time.Timer
	failures          int // in a row, for Repeat
	readyAt           atomic.Pointer[time.Time]
}

// envelope carries each message. It is dropped if to is an earlier incarnation.
type envelope struct {
	to      *Self
	message any
}

// opened is the context of a message without its envelope.
type opened struct {
	actor.Context
	message any
}

func (o opened) Message() any { return o.message }

// fail makes an actor fail with an error that uses up no restart, unless it is a [PanicError].
type fail struct{ err error }

// Receive passes a message to the actor, and a failure to its parent.
func (s *Self) Receive(ctx actor.Context) {
	if e, ok := ctx.Message().(envelope); ok {
		if e.to != nil && e.to != s {
			return
		}
		ctx = opened{ctx, e.message}
	}
	switch m := ctx.Message().(type) {
	case fail:
		s.escalate(m.err)
	case *actor.Restarting, *actor.Stopping:
		// protoactor would take a panic here for a new failure, and never finish the stop.
		s.cancel(evtlog.ErrStopped)
		s.Component.recordStopError(s.deliver(ctx))
		s.Wait()
		s.interrupt(evtlog.ErrStopped)
		for _, timer := range s.timers {
			timer.Stop()
		}
	case *actor.Stopped:
		s.Component.recordStopError(s.deliver(ctx))
		s.Component.end()
	default:
		if err := s.deliver(ctx); err != nil {
			if request, ok := m.(interface{ Reply(error) }); ok {
				request.Reply(err)
			}
			s.escalate(err)
		}
	}
}

// deliver calls the actor, and returns its panic with the stack, which protoactor would drop.
func (s *Self) deliver(ctx actor.Context) error {
	return Catch(func() error {
		if s.actor == nil {
			s.actor = s.Component.spec.New(s)
		}
		s.actor.Receive(ctx)
		return nil
	})
}

// escalate panics. protoactor then suspends the mailbox, and calls the parent's [strategy].
func (s *Self) escalate(err error) {
	s.cancel(evtlog.ErrStopped)
	s.interrupt(evtlog.ErrStopped)
	o := outcome{err: err}
	if at := s.readyAt.Load(); at != nil {
		o.ready, o.readyFor = true, time.Since(*at)
	}
	panic(failure{s.Component, o})
}

// Context ends with the cause [evtlog.ErrStopped] once the actor has failed or is to stop.
func (s *Self) Context() context.Context { return s.ctx }

// WorkContext is for work that a stop lets finish. It ends shortly before the time to stop is
// over, or at once if the actor fails.
func (s *Self) WorkContext() context.Context { return s.work }

// WorkDeadline returns the time at which a stop that has begun ends [Self.WorkContext].
func (s *Self) WorkDeadline() (deadline time.Time) {
	s.Component.system.update(func() { deadline = s.Component.workDeadline })
	return deadline
}

// Send sends a message to this incarnation only. It never blocks.
func (s *Self) Send(message any) { s.Component.post(envelope{s, message}) }

// After sends a comparable message to this incarnation after d. It replaces the timer of an
// equal message.
func (s *Self) After(d time.Duration, message any) {
	if timer, ok := s.timers[message]; ok {
		timer.Reset(d)
		return
	}
	s.timers[message] = time.AfterFunc(d, func() { s.Send(message) })
}

// Repeat reports the result of a periodic job, and schedules its next tick. After an error the
// pause is a backoff. Otherwise it is within a tenth of every, so that many actors spread out.
func (s *Self) Repeat(every time.Duration, tick any, err error) {
	s.Report(err)
	if err != nil {
		s.After(Backoff{Max: maxRepeatPause}.Delay(s.failures, rand.Float64()), tick)
		s.failures++
		return
	}
	s.failures = 0
	s.After(time.Duration((0.9+0.2*rand.Float64())*float64(every)), tick)
}

// Go calls f with [Self.Context] on a goroutine. An error or a panic of f is a [Self.Fail].
func (s *Self) Go(f func(ctx context.Context) error) {
	s.goroutines.Go(func() {
		err := errGoexit
		defer func() { s.Fail(err) }()
		err = Catch(func() error { return f(s.ctx) })
	})
}

// Wait waits for the goroutines of [Self.Go].
func (s *Self) Wait() { s.goroutines.Wait() }

// Fail has the supervisor restart the actor, after the messages that are in its mailbox. During a
// stop, err becomes the error of the stop. Fail ignores nil, and the error of an ended Context.
func (s *Self) Fail(err error) {
	if err == nil || s.ctx.Err() != nil && (errors.Is(err, context.Canceled) || errors.Is(err, evtlog.ErrStopped)) {
		return
	}
	s.Component.recordStopError(err)
	s.Send(fail{err})
}

// Ready reports that the actor can serve. Further calls do nothing.
func (s *Self) Ready() {
	first := s.readyAt.CompareAndSwap(nil, new(time.Now()))
	if first {
		s.Report(nil)
		s.Component.markUp()
	}
}

// Report makes the actor Degraded, without a restart. nil makes it Ready again.
func (s *Self) Report(err error) {
	switch {
	case err != nil:
		s.Component.setState(s.ctx, notice.Degraded, err)
	case s.readyAt.Load() != nil:
		s.Component.setState(s.ctx, notice.Ready, nil)
	}
}
