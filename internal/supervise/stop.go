package supervise

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/notice"
)

// stopTimeout is how long a stop without a deadline waits for an actor.
const stopTimeout = 10 * time.Second

// stopGrace is the time that an actor has to stop after the deadline has passed. The
// caller does not wait for it, but the actor can still flush its data.
const stopGrace = 100 * time.Millisecond

// maxReserve limits the part of a stop's time that is kept for the later stages.
const maxReserve = 5 * time.Second

// Stop stops the actor and all below it, [Stage] by stage, and removes them from the tree. Each
// stage has the time until ctx's deadline, less a fifth of it (at most 5 s) for the later ones.
// Stop may be called at any time and any number of times.
//
// If ctx ends first, Stop returns a [*StopError] that names the actors that are still running,
// and the stop continues. The error also names actors that did not end in their time, or ended
// with an error.
func (c *Component) Stop(ctx context.Context) error {
	var all []*Component
	c.system.update(func() {
		all = c.subtree()
		for _, each := range all {
			each.closing = true
		}
	})
	deadline, _ := ctx.Deadline()
	c.stopOnce.Do(func() { go c.stopInStages(all, deadline) })
	select {
	case <-c.stopped:
	case <-ctx.Done():
		for _, each := range all {
			each.interrupt(evtlog.ErrStopped)
		}
	}
	return c.system.stopError(all, context.Cause(ctx))
}

func (c *Component) stopInStages(all []*Component, deadline time.Time) {
	for stage := Programs; stage >= Services; stage-- {
		var stops sync.WaitGroup
		for _, each := range all {
			if each.spec.New != nil && each.spec.Stage == stage {
				stops.Go(func() { each.stopWithin(stage.share(stopShare(deadline, time.Now()))) })
			}
		}
		stops.Wait()
	}
	for _, each := range all {
		<-each.spawned
		each.end()
	}
	c.system.actors.Root.Stop(c.pid) // and with it the parents below
	c.leaveTree()
	close(c.stopped)
}

// stopWithin stops one actor, and abandons it after limit.
func (c *Component) stopWithin(limit time.Duration) {
	<-c.spawned
	c.system.update(func() {
		c.workDeadline = time.Now().Add(workShare(limit))
		c.cancel(evtlog.ErrStopped)
	})
	c.system.actors.Root.Stop(c.pid)
	defer c.interrupt(evtlog.ErrStopped)
	defer time.AfterFunc(workShare(limit), func() { c.interrupt(evtlog.ErrStopped) }).Stop()
	select {
	case <-c.ended:
	case <-time.After(limit):
		c.recordStopError(errAbandoned)
		c.end()
	}
}

// recordStopError keeps the first error of an actor that is stopping.
func (c *Component) recordStopError(err error) {
	c.system.update(func() {
		if err != nil && c.stopErr == nil && c.ctx.Err() != nil {
			c.stopErr, c.node.Err = err, err
		}
	})
}

// stopShare returns how long to wait for an actor. A zero deadline is none.
func stopShare(deadline, now time.Time) time.Duration {
	if deadline.IsZero() {
		return stopTimeout
	}
	left := deadline.Sub(now)
	return max(stopGrace, left-min(left/5, maxReserve))
}

// share returns the part of a stop's share that the stage gets. A program that ignores its context
// must leave time for the handlers and the archive.
func (s Stage) share(whole time.Duration) time.Duration {
	if s == Programs {
		return whole / 2
	}
	return whole
}

// workShare returns the part of an actor's time to stop in which its work may still finish.
func workShare(within time.Duration) time.Duration { return within - min(within/10, time.Second) }

// stopError joins the errors of a stop. cause is the reason why the wait ended early, or nil.
func (s *System) stopError(all []*Component, cause error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	var late []string
	for _, c := range slices.Backward(all) {
		running := c.node.State != notice.Stopped && c.node.State != notice.Failed
		if running || errors.Is(c.stopErr, errAbandoned) {
			late = append(late, c.path)
		} else if c.stopErr != nil {
			errs = append(errs, fmt.Errorf("supervise: %s ended with an error while stopping: %w", c.path, c.stopErr))
		}
	}
	if len(late) > 0 {
		errs = append(errs, &StopError{Components: late, Err: cmp.Or(cause, errAbandoned)})
	}
	return errors.Join(errs...)
}
