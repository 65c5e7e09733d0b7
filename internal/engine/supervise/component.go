package supervise

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/notice"
)

// Component is the address and the health of one actor. It is safe for concurrent use.
type Component struct {
	system *System
	parent *Component
	spec   Spec
	path   string
	pid    *actor.PID // set before spawned is closed
	// up is closed once the actor has been ready, or has ended. stopped is closed once a Stop of
	// this component is complete.
	spawned, up, ended, stopped chan struct{}
	markUp, end                 func()
	// ctx and work are the parents of the contexts of each [Self].
	ctx, work         context.Context
	cancel, interrupt context.CancelCauseFunc
	history           history // only the parent's strategy uses it
	stopOnce          sync.Once
	reporting         sync.Mutex // keeps changes of state and their notices in one order

	// System.mu guards these.
	node         Node
	children     []*Component
	byName       map[string]*Component // the children
	closing      bool                  // true once it or an ancestor is to stop
	stopErr      error
	workDeadline time.Time
}

func newComponent(system *System, parent *Component, spec Spec) *Component {
	c := &Component{
		system: system, parent: parent, spec: spec,
		spawned: make(chan struct{}), up: make(chan struct{}), ended: make(chan struct{}), stopped: make(chan struct{}),
	}
	if parent != nil {
		c.path = strings.TrimPrefix(parent.path+"/"+spec.Name, "/")
	}
	c.node = Node{Path: c.path, State: notice.Stopped, Since: time.Now()}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	c.work, c.interrupt = context.WithCancelCause(context.Background())
	c.markUp = sync.OnceFunc(func() { close(c.up) })
	c.end = sync.OnceFunc(func() {
		if c.Node().State != notice.Failed {
			c.setState(context.Background(), notice.Stopped, nil)
		}
		c.markUp()
		close(c.ended)
	})
	return c
}

// spawn starts the actor as a child of ctx.
func (c *Component) spawn(ctx actor.SpawnerContext) {
	children := c.spec.Children
	if children == nil {
		children = strategy{c.system}
	}
	c.pid = ctx.Spawn(actor.PropsFromProducer(c.incarnate, actor.WithSupervisor(children)))
	close(c.spawned)
}

func (c *Component) incarnate() actor.Actor {
	if c.spec.New == nil {
		c.markUp()
		return actor.ReceiveFunc(func(ctx actor.Context) {
			if child, ok := ctx.Message().(*Component); ok {
				child.spawn(ctx)
			}
		})
	}
	s := &Self{Component: c, timers: map[any]*time.Timer{}}
	s.ctx, s.cancel = context.WithCancelCause(c.ctx)
	s.work, s.interrupt = context.WithCancelCause(c.work)
	return s
}

// Start spawns children of a parent side by side, and returns once all are ready or done.
// Children that fail meanwhile are restarted as always. ctx limits the start only.
//
// The error names the child that was not ready. It is a [*FailedError], [evtlog.ErrStopped], or
// the cause of ctx with the child's last error. Children that were spawned are returned with
// it, and continue until they are stopped.
func (c *Component) Start(ctx context.Context, specs ...Spec) ([]*Component, error) {
	children, err := c.adopt(specs)
	for _, child := range children {
		if child.spec.New != nil {
			child.setState(child.ctx, notice.Starting, nil)
		}
		c.post(child)
	}
	for _, child := range children {
		if err := child.waitUntilUp(ctx); err != nil {
			return children, err
		}
	}
	return children, err
}

// adopt enters children in the tree. It holds the lock that Stop takes, so that Stop misses none.
func (c *Component) adopt(specs []Spec) ([]*Component, error) {
	c.system.mu.Lock()
	defer c.system.mu.Unlock()
	if c.closing {
		return nil, fmt.Errorf("supervise: start: %w", evtlog.ErrStopped)
	}
	var children []*Component
	for _, spec := range specs {
		child := newComponent(c.system, c, spec)
		if c.byName[spec.Name] != nil || slices.ContainsFunc(children, func(other *Component) bool { return other.path == child.path }) {
			return nil, fmt.Errorf("supervise: start of %s: %w", child.path, ErrNameInUse)
		}
		children = append(children, child)
	}
	if c.byName == nil {
		c.byName = map[string]*Component{}
	}
	for _, child := range children {
		c.byName[child.spec.Name] = child
	}
	c.children = append(c.children, children...)
	return children, nil
}

func (c *Component) waitUntilUp(ctx context.Context) (err error) {
	select {
	case <-c.up:
	case <-ctx.Done():
		if last := c.Node().Err; last != nil {
			return fmt.Errorf("supervise: start: %s was not ready: %w (its last error: %w)", c.path, context.Cause(ctx), last)
		}
		return fmt.Errorf("supervise: start: %s was not ready: %w", c.path, context.Cause(ctx))
	}
	c.system.update(func() {
		if c.node.State == notice.Failed {
			err = c.node.Err
		} else if c.closing {
			err = fmt.Errorf("supervise: start: %w", evtlog.ErrStopped)
		}
	})
	return err
}

func (c *Component) post(message any) {
	<-c.spawned
	c.system.actors.Root.Send(c.pid, message)
}

// Send puts a message into the actor's mailbox, which outlives restarts and has no bound. It
// does nothing if c is nil or has stopped.
func (c *Component) Send(message any) {
	if c != nil {
		c.post(envelope{message: message})
	}
}

// Restart has the supervisor restart the actor, as if it had failed with reason.
func (c *Component) Restart(reason error) { c.Send(fail{reason}) }

// Done is closed once the actor has ended for good.
func (c *Component) Done() <-chan struct{} { return c.ended }

// Request is embedded in a message that has a reply. If the actor panics, the panic is the reply.
type Request struct {
	// Context ends if the caller gives up, or if the actor is to stop.
	Context context.Context
	reply   chan error
}

// Reply sets the result of [Ask]. Only the first call counts.
func (r Request) Reply(err error) {
	select {
	case r.reply <- err:
	default:
	}
}

// Ask sends a message of type M to c and returns its reply, the cause of ctx, or
// [evtlog.ErrStopped] if the actor has ended.
func Ask[M ~struct{ Request }](ctx context.Context, c *Component) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.ctx, func() { cancel(evtlog.ErrStopped) })()
	r := Request{ctx, make(chan error, 1)}
	c.Send(M{r})
	select {
	case err := <-r.reply:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-c.ended:
		return fmt.Errorf("%s: %w", c.path, evtlog.ErrStopped)
	}
}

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
		if cause == nil {
			cause = errAbandoned
		}
		errs = append(errs, &StopError{Components: late, Err: cause})
	}
	return errors.Join(errs...)
}
