// Package activity lets the actors of an idle stream sleep, so that it costs about one command a
// second.
//
// The [Monitor] reads the stream's state with that command, and calls [Tracker.Touch] if it has
// changed. All actors run their passes through [Tracker.Run], which schedules no further tick once
// nothing has changed for five seconds. Then the [IdleMonitor] sends that command, for all idle streams together.
package activity

import (
	"errors"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// idleAfter is how long a stream counts as active after a change.
const idleAfter = 5 * time.Second

// WaitingError is returned by a pass that worked, but waits for another program. The actor is
// degraded with the reason, and its passes continue without a backoff.
type WaitingError struct{ Reason error }

// Error implements error.
func (e WaitingError) Error() string { return e.Reason.Error() }

// ErrUnfinished is the result of a pass that has not failed, and needs another tick.
var ErrUnfinished = errors.New("the pass has left work")

// Tracker knows whether one stream is idle, and which of its actors sleep. The zero value is
// idle, and a nil Tracker never is. It is safe for concurrent use.
type Tracker struct {
	mu       sync.Mutex
	touched  time.Time
	sleepers map[*supervise.Self]any // with their ticks
	// blank is true from MarkEmpty until the next wake.
	blank bool
}

// Touch marks the stream as active, and wakes its actors. It never blocks.
func (t *Tracker) Touch() {
	t.mu.Lock()
	t.touched = time.Now()
	t.mu.Unlock()
	t.wake()
}

// isIdle reports whether the stream has had no change for idleAfter.
func (t *Tracker) isIdle(now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return now.Sub(t.touched) >= idleAfter
}

// wake sends each sleeping actor its tick.
func (t *Tracker) wake() {
	t.mu.Lock()
	sleepers := t.sleepers
	t.sleepers, t.blank = nil, false
	t.mu.Unlock()
	for self, tick := range sleepers {
		self.Send(tick)
	}
}

// Run calls pass and schedules the next tick, as [supervise.Self.Repeat] does. If pass succeeds
// and the stream was idle all the while, the actor sleeps instead, and Run returns true.
func (t *Tracker) Run(self *supervise.Self, every time.Duration, tick any, pass func() error) (asleep bool) {
	began := time.Now()
	err := pass()
	if err == nil && t != nil && t.sleep(self, tick, began) {
		self.Report(nil)
		return true
	}
	if waiting, ok := errors.AsType[WaitingError](err); ok {
		self.Report(waiting.Reason)
		self.After(every, tick)
		return false
	}
	if errors.Is(err, ErrUnfinished) {
		err = nil
	}
	self.Repeat(every, tick, err)
	return false
}

func (t *Tracker) sleep(self *supervise.Self, tick any, began time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if began.Sub(t.touched) < idleAfter {
		return false
	}
	t.addSleeper(self, tick)
	return true
}

// addSleeper needs t.mu.
func (t *Tracker) addSleeper(self *supervise.Self, tick any) {
	if t.sleepers == nil {
		t.sleepers = map[*supervise.Self]any{}
	}
	t.sleepers[self] = tick
}

// A stream is blank if Redis has neither its records and groups, nor the marks of earlier ones. Most dead
// streams are. The first pass of most actors would find nothing there, so they can begin asleep.

// MarkEmpty notes that the stream is blank. Call it before its actors start. The mark lasts until they are woken.
func (t *Tracker) MarkEmpty() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.blank = true
}

// IsBlank reports whether the stream has the mark of [Tracker.MarkEmpty].
func (t *Tracker) IsBlank() bool {
	if t == nil {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.blank
}

// AsleepIfEmpty returns the actor of spec. On a blank stream it is ready at once, and gets [actor.Started]
// only once it is woken. It gets all other messages as always.
func (t *Tracker) AsleepIfEmpty(spec supervise.Spec) supervise.Spec {
	newActor := spec.New
	spec.New = func(self *supervise.Self) actor.Actor {
		inner := newActor(self)
		return actor.ReceiveFunc(func(c actor.Context) {
			if started, ok := c.Message().(*actor.Started); ok {
				asleep := t.sleepIfBlank(self, started)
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

func (t *Tracker) sleepIfBlank(self *supervise.Self, tick any) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.blank {
		t.addSleeper(self, tick)
	}
	return t.blank
}
