package supervise

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
)

// Spec describes one actor.
type Spec struct {
	// Name is unique among the children of one parent. The path of an actor is its parent's
	// path, a slash, and its name.
	Name string
	// New creates the actor, at the start and at each restart. If New is nil, the component only
	// supervises its children.
	//
	// The actor first receives [actor.Started], and must call [Self.Ready] once it is operational.
	// Receive may block as long as it honours [Self.Context], which is cancelled before
	// [actor.Restarting] or [actor.Stopping] is delivered. After those messages, the supervisor
	// waits for the goroutines of [Self.Go]. An actor that stops itself is not restarted.
	New func(self *Self) actor.Actor
	// Stage determines when the actor stops during a shutdown.
	Stage Stage
	// Children is the strategy for actors that this actor spawns directly through protoactor. Such
	// actors do not appear in [System.Tree].
	Children actor.SupervisorStrategy
	// Depth returns the length of the actor's queue, for [System.Tree]. It may be called at any
	// time, from any goroutine. nil means that the actor has no queue.
	Depth func() int
}

// Stage determines the order of a shutdown. Higher stages stop first, and all actors of a stage
// stop concurrently, regardless of their parents.
type Stage int

// Each stage depends on the stages listed before it. For example, consumers stop before publishers
// because a handler may append, and publishers stop before archivers so that the last records are
// archived.
const (
	Services Stage = iota
	Archivers
	Publishers
	Entities
	Consumers
	Tasks
)

// Periodic returns an actor that calls check at its start, and then at intervals. It is ready
// after the first call, and degraded while check fails.
func Periodic(name string, interval time.Duration, check func(context.Context) error) Spec {
	type tick struct{}
	return Spec{Name: name, New: func(self *Self) actor.Actor {
		return actor.ReceiveFunc(func(ctx actor.Context) {
			switch ctx.Message().(type) {
			case *actor.Started, tick:
				err := check(self.Context())
				self.Ready()
				self.Repeat(interval, tick{}, err)
			}
		})
	}}
}

// Task returns an actor that calls run, and calls it again after an error or a panic. If run
// returns nil, the actor is removed from the tree and its name can be reused.
func Task(name string, run func(context.Context) error) Spec {
	type returned struct{}
	return Spec{Name: name, Stage: Tasks, New: func(self *Self) actor.Actor {
		return actor.ReceiveFunc(func(ctx actor.Context) {
			switch ctx.Message().(type) {
			case *actor.Started:
				self.Ready()
				self.Go(func(ctx context.Context) error {
					if err := run(ctx); err != nil {
						return err
					}
					self.Send(returned{})
					return nil
				})
			case returned:
				self.Component.leaveTree()
				self.Component.cancel(evtlog.ErrStopped)
				ctx.Stop(ctx.Self())
			}
		})
	}}
}

// leaveTree removes c from its parent, unless the parent is stopping. An actor that has finished
// its work must leave before it stops, because otherwise the whole runtime would be reported as
// stopped.
func (c *Component) leaveTree() {
	c.system.withLock(func() {
		if c.parent != nil && !c.parent.closing && c.parent.byName[c.spec.Name] == c {
			c.parent.children = slices.DeleteFunc(c.parent.children, func(child *Component) bool { return child == c })
			delete(c.parent.byName, c.spec.Name)
		}
	})
}

// These are the defaults of the fields of [Policy].
const (
	DefaultMin         = 100 * time.Millisecond
	DefaultMax         = 10 * time.Second
	DefaultMaxRestarts = 10
	DefaultWithin      = time.Minute
	DefaultHealthy     = 30 * time.Second
)

// Policy is the restart policy of a supervisor. Zero fields have the documented defaults.
type Policy struct {
	// Min and Max configure the [Backoff] before a restart. They default to 100 ms and 10 s.
	Min, Max time.Duration
	// MaxRestarts is how many panics are tolerated during Within. After one more panic, the
	// component is no longer restarted. Returned errors do not count. Zero means 10, and a negative
	// value tolerates no panic.
	MaxRestarts int
	// Within is the sliding window in which panics are counted. Zero means 1 minute.
	Within time.Duration
	// Healthy is how long a component must stay ready before its backoff and its count of panics
	// are reset. Zero means 30 s.
	Healthy time.Duration
}

func (p Policy) withDefaults() Policy {
	p.Min = cmp.Or(p.Min, DefaultMin)
	p.Max = cmp.Or(p.Max, max(DefaultMax, p.Min))
	p.Within = cmp.Or(p.Within, DefaultWithin)
	p.Healthy = cmp.Or(p.Healthy, DefaultHealthy)
	p.MaxRestarts = cmp.Or(p.MaxRestarts, DefaultMaxRestarts)
	return p
}

type policyKey struct{}

// WithPolicy returns a context that carries p. Tests start a runtime with this context to change
// the restart policy, which is not part of the public configuration.
func WithPolicy(ctx context.Context, p Policy) context.Context {
	return context.WithValue(ctx, policyKey{}, p)
}

// PolicyFrom returns the policy of [WithPolicy], or the zero Policy.
func PolicyFrom(ctx context.Context) Policy {
	p, _ := ctx.Value(policyKey{}).(Policy)
	return p
}
