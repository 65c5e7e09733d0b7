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

// Component is the handle of one supervised actor. It stays valid when the actor restarts, and is
// safe for concurrent use.
type Component struct {
	system *System
	parent *Component
	spec   Spec
	path   string
	pid    *actor.PID // set before spawned is closed

	// spawned is closed once the actor has a mailbox.
	spawned chan struct{}
	// up is closed once the actor has been ready or has ended, so that Start can return.
	up chan struct{}
	// ended is closed once the actor has ended permanently, or Stop has given up waiting for it.
	ended chan struct{}
	// stopped is closed once Stop has finished with this component and all of its descendants.
	stopped chan struct{}
	// markUp and markEnded close the channels above. They may be called repeatedly.
	markUp, markEnded func()

	// ctx and workCtx are the parents of each incarnation's [Self.Context] and [Self.WorkContext].
	ctx, workCtx       context.Context
	cancel, cancelWork context.CancelCauseFunc
	history            restartHistory // only the parent's strategy uses it
	stopOnce           sync.Once
	reporting          sync.Mutex // emits notices in the order of the state changes
	logged             logLevels  // protected by reporting

	// The following fields are protected by System.mu.
	node         Node
	hasState     bool // false until Start has reported the component as starting
	children     []*Component
	byName       map[string]*Component // the children
	closing      bool                  // set once Stop is called on this component or an ancestor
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
	c.workCtx, c.cancelWork = context.WithCancelCause(context.Background())
	c.markUp = sync.OnceFunc(func() { close(c.up) })
	c.markEnded = sync.OnceFunc(func() {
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
	c.pid = ctx.Spawn(actor.PropsFromProducer(c.newIncarnation, actor.WithSupervisor(children)))
	close(c.spawned)
}

// newIncarnation creates the protoactor actor, at the start and at each restart. A component
// without Spec.New only spawns the children that Start sends to it.
func (c *Component) newIncarnation() actor.Actor {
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
	s.workCtx, s.cancelWork = context.WithCancelCause(c.workCtx)
	return s
}

// Start spawns children of c concurrently, and returns once each child is ready or has finished its
// work. A child that fails in the meantime is restarted as usual. ctx limits only this wait.
//
// The error is a [*FailedError], or wraps [ErrNameInUse], [evtlog.ErrStopped] or the cause of ctx.
// Children that were already spawned are returned even with an error, and the caller must stop
// them.
func (c *Component) Start(ctx context.Context, specs ...Spec) ([]*Component, error) {
	children, err := c.addChildren(specs)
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

// addChildren adds components to the tree without spawning them. It holds the same lock as Stop, so
// that a concurrent Stop either sees the children or prevents them from being added.
func (c *Component) addChildren(specs []Spec) ([]*Component, error) {
	c.system.mu.Lock()
	defer c.system.mu.Unlock()
	if c.closing {
		return nil, evtlog.ErrStopped
	}
	var children []*Component
	for _, spec := range specs {
		child := newComponent(c.system, c, spec)
		if c.byName[spec.Name] != nil || slices.ContainsFunc(children, func(other *Component) bool { return other.path == child.path }) {
			return nil, fmt.Errorf("%s: %w", child.path, ErrNameInUse)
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
			return fmt.Errorf("%s was not ready: %w, last error: %w", c.path, context.Cause(ctx), last)
		}
		return fmt.Errorf("%s was not ready: %w", c.path, context.Cause(ctx))
	}
	c.system.withLock(func() {
		if c.node.State == notice.Failed {
			err = c.node.Err
		} else if c.closing {
			err = evtlog.ErrStopped
		}
	})
	return err
}

func (c *Component) post(message any) {
	<-c.spawned
	c.system.actors.Root.Send(c.pid, message)
}

// Send puts a message into the actor's mailbox, which is unbounded and survives restarts. Send does
// nothing if c is nil or has stopped.
func (c *Component) Send(message any) {
	if c != nil {
		c.post(envelope{message: message})
	}
}

// Restart asks the supervisor to restart the actor, as if the actor had failed with reason.
func (c *Component) Restart(reason error) { c.Send(fail{reason}) }

// Done returns a channel that is closed once the actor has ended and will not be restarted.
func (c *Component) Done() <-chan struct{} { return c.ended }

// Request must be embedded in each message that is sent with [Ask]. If the actor panics while
// handling the message, the caller receives a [*PanicError].
type Request struct {
	// Context is cancelled when the caller stops waiting or the actor is asked to stop.
	Context context.Context
	reply   chan error
}

// Reply sets the result of [Ask]. Later calls are ignored.
func (r Request) Reply(err error) {
	select {
	case r.reply <- err:
	default:
	}
}

// Ask sends a message of type M to c and waits for the reply. It returns the cause of ctx if ctx
// ends first, and [evtlog.ErrStopped] if the actor stops first.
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

// minStopTimeout is the time that an actor gets to stop even if the deadline has already passed.
// The caller of Stop no longer waits then, but the actor can still flush its data.
const minStopTimeout = 100 * time.Millisecond

// maxStopReserve is the most time that a stage leaves unused for the stages that follow.
const maxStopReserve = 5 * time.Second

// Stop stops the actor and its descendants, one [Stage] at a time, and removes them from the tree.
// Each stage may use the time that remains until the deadline of ctx, except for a fifth (at most 5
// seconds) that is reserved for later stages. Stop may be called repeatedly.
//
// If ctx ends first, Stop returns a [*StopError] that names the actors that are still running, and
// the shutdown continues in the background. The error also reports actors that exceeded the time of
// their stage or failed while stopping.
func (c *Component) Stop(ctx context.Context) error {
	var all []*Component
	c.system.withLock(func() {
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
			each.cancelWork(evtlog.ErrStopped)
		}
	}
	return c.system.stopError(all, context.Cause(ctx))
}

func (c *Component) stopInStages(all []*Component, deadline time.Time) {
	for stage := Tasks; stage >= Services; stage-- {
		var stops sync.WaitGroup
		for _, each := range all {
			if each.spec.New != nil && each.spec.Stage == stage {
				stops.Go(func() { each.stopWithin(stage.share(stageTimeout(deadline, time.Now()))) })
			}
		}
		stops.Wait()
	}
	for _, each := range all {
		<-each.spawned
		each.markEnded()
	}
	c.system.actors.Root.Stop(c.pid) // also stops the descendants that only supervise
	c.leaveTree()
	close(c.stopped)
}

// stopWithin stops one actor. If the actor is still running after limit, stopWithin records an
// error and stops waiting for it.
func (c *Component) stopWithin(limit time.Duration) {
	<-c.spawned
	c.system.withLock(func() {
		c.workDeadline = time.Now().Add(workTimeout(limit))
		c.cancel(evtlog.ErrStopped)
	})
	c.system.actors.Root.Stop(c.pid)
	defer c.cancelWork(evtlog.ErrStopped)
	defer time.AfterFunc(workTimeout(limit), func() { c.cancelWork(evtlog.ErrStopped) }).Stop()
	select {
	case <-c.ended:
	case <-time.After(limit):
		c.recordStopError(errAbandoned)
		c.markEnded()
	}
}

// recordStopError stores the first error that occurs after the actor was asked to stop.
func (c *Component) recordStopError(err error) {
	c.system.withLock(func() {
		if err != nil && c.stopErr == nil && c.ctx.Err() != nil {
			c.stopErr, c.node.Err = err, err
		}
	})
}

// stageTimeout returns how long the next stage may take. A zero deadline means no deadline.
func stageTimeout(deadline, now time.Time) time.Duration {
	if deadline.IsZero() {
		return stopTimeout
	}
	left := deadline.Sub(now)
	return max(minStopTimeout, left-min(left/5, maxStopReserve))
}

// share returns how much of the available time the stage may use. Supervised tasks get only half,
// so that a task which ignores its context leaves time for handlers and archiving.
func (s Stage) share(whole time.Duration) time.Duration {
	if s == Tasks {
		return whole / 2
	}
	return whole
}

// workTimeout returns how long an actor may continue its current work, given the total time that it
// has to stop. The remainder is for cleaning up.
func workTimeout(within time.Duration) time.Duration { return within - min(within/10, time.Second) }

// stopError joins the errors of a stop. cause is the reason why the wait ended early, or nil.
func (s *System) stopError(all []*Component, cause error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	var stillRunning []string
	for _, c := range slices.Backward(all) {
		running := c.node.State != notice.Stopped && c.node.State != notice.Failed
		if running || errors.Is(c.stopErr, errAbandoned) {
			stillRunning = append(stillRunning, c.path)
		} else if c.stopErr != nil {
			errs = append(errs, fmt.Errorf("%s failed while stopping: %w", c.path, c.stopErr))
		}
	}
	if len(stillRunning) > 0 {
		if cause == nil {
			cause = errAbandoned
		}
		errs = append(errs, &StopError{Components: stillRunning, Err: cause})
	}
	return errors.Join(errs...)
}

// Abort stops components after a failed start, even if ctx has ended.
func Abort(ctx context.Context, components ...*Component) (err error) {
	for _, c := range components {
		err = errors.Join(err, c.Stop(context.WithoutCancel(ctx)))
	}
	return err
}
