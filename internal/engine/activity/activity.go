// Package activity suspends the periodic work of idle streams, so that a process can keep thousands
// of streams open. An idle stream costs about one Redis command per second.
//
// Each periodic actor of a stream runs its cycles through [Tracker.Run]. Once the stream has not
// changed for five seconds, Run stops scheduling ticks, and the actor sleeps. Package monitor
// detects changes, and calls [Tracker.Touch] to wake the actors.
//
// No change is missed, because an actor goes to sleep only after a successful cycle that began when
// the stream was already idle.
package activity

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// idleAfter is how long a stream counts as active after a change.
const idleAfter = 5 * time.Second

// WaitingError is returned by a cycle that cannot proceed until another process acts. The actor is
// reported as degraded, but keeps its normal interval instead of backing off.
type WaitingError struct{ Reason error }

// Error implements error.
func (e WaitingError) Error() string { return e.Reason.Error() }

// ErrUnfinished is returned by a cycle that succeeded but has more work to do. It keeps the actor
// awake, and is not reported as a failure.
var ErrUnfinished = errors.New("the cycle has more work to do")

// Tracker records when a stream last changed, and which of the stream's actors are sleeping. The
// zero value is an idle stream. With a nil Tracker, Run never lets an actor sleep. A Tracker is
// safe for concurrent use.
type Tracker struct {
	mu         sync.Mutex
	lastChange time.Time
	sleepers   map[*supervise.Self]any // the message that wakes each actor
	// empty is true from MarkEmpty until the actors are next woken.
	empty bool
}

// Touch marks the stream as active, and wakes its actors. It never blocks.
func (t *Tracker) Touch() {
	t.mu.Lock()
	t.lastChange = time.Now()
	t.mu.Unlock()
	t.Wake()
}

// IsIdle reports whether the stream has had no change for idleAfter.
func (t *Tracker) IsIdle(now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return now.Sub(t.lastChange) >= idleAfter
}

// Wake sends each sleeping actor its tick.
func (t *Tracker) Wake() {
	t.mu.Lock()
	sleepers := t.sleepers
	t.sleepers, t.empty = nil, false
	t.mu.Unlock()
	for self, tick := range sleepers {
		self.Send(tick)
	}
}

// Run calls cycle and schedules the next tick, as [supervise.Self.Repeat] does. If cycle succeeds
// and the stream was idle throughout, Run schedules no tick and returns true. The actor then
// receives tick when it is woken.
func (t *Tracker) Run(self *supervise.Self, interval time.Duration, tick any, cycle func() error) (asleep bool) {
	began := time.Now()
	err := cycle()
	if err == nil && t != nil {
		asleep = t.sleepIfIdle(self, tick, began)
	}
	if asleep {
		self.Report(nil)
		return true
	}
	if waiting, ok := errors.AsType[WaitingError](err); ok {
		self.Report(waiting.Reason)
		self.After(interval, tick)
		return false
	}
	if errors.Is(err, ErrUnfinished) {
		err = nil
	}
	self.Repeat(interval, tick, err)
	return false
}

func (t *Tracker) sleepIfIdle(self *supervise.Self, tick any, began time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if began.Sub(t.lastChange) < idleAfter {
		return false
	}
	t.addSleeper(self, tick)
	return true
}

// addSleeper registers an actor to be woken. The caller must hold t.mu.
func (t *Tracker) addSleeper(self *supervise.Self, tick any) {
	if t.sleepers == nil {
		t.sleepers = map[*supervise.Self]any{}
	}
	t.sleepers[self] = tick
}

// MarkEmpty records that Redis contains no records, groups or other traces of the stream, which is
// true of most dead-letter streams. The stream's actors then have nothing to do and can start
// asleep. Call MarkEmpty before starting them.
func (t *Tracker) MarkEmpty() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.empty = true
}

// IsEmpty reports whether [Tracker.MarkEmpty] was called and the actors have not been woken since.
func (t *Tracker) IsEmpty() bool {
	if t == nil {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.empty
}

// AsleepIfEmpty wraps an actor so that it starts asleep if the stream is marked as empty. The actor
// is then reported as ready immediately, but receives [actor.Started] only when it is woken. Other
// messages are delivered as usual.
func (t *Tracker) AsleepIfEmpty(spec supervise.Spec) supervise.Spec {
	newActor := spec.New
	spec.New = func(self *supervise.Self) actor.Actor {
		inner := newActor(self)
		return actor.ReceiveFunc(func(c actor.Context) {
			if started, ok := c.Message().(*actor.Started); ok {
				asleep := t.sleepIfEmpty(self, started)
				if asleep {
					self.Ready()
					return
				}
			}
			inner.Receive(c)
		})
	}
	return spec
}

func (t *Tracker) sleepIfEmpty(self *supervise.Self, tick any) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.empty {
		t.addSleeper(self, tick)
	}
	return t.empty
}

// Periodic returns an actor that calls cycle through [Tracker.Run] once a second. The actor is
// ready after the first call.
func (t *Tracker) Periodic(name string, cycle func(context.Context) error) supervise.Spec {
	type tick struct{}
	return supervise.Spec{Name: name, New: func(self *supervise.Self) actor.Actor {
		return actor.ReceiveFunc(func(ctx actor.Context) {
			switch ctx.Message().(type) {
			case *actor.Started, tick:
				t.Run(self, time.Second, tick{}, func() error {
					err := cycle(self.Context())
					self.Ready()
					return err
				})
			}
		})
	}}
}
