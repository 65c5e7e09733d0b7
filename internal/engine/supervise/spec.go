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
	// New returns the actor, at the start and at each restart. nil makes a parent, which only
	// supervises its children.
	//
	// The actor first receives [actor.Started], and calls [Self.Ready] once it can serve. Before
	// [actor.Restarting] and [actor.Stopping], [Self.Context] is cancelled, so Receive may block
	// under it. After them, the supervisor waits for the goroutines of [Self.Go]. An actor whose
	// work is done stops itself, and is not restarted.
	New func(self *Self) actor.Actor
	// Stage orders a stop.
	Stage Stage
	// Children supervises the actors that this one spawns itself, which are not in the tree.
	Children actor.SupervisorStrategy
	// Depth returns the length of the actor's queue, for [System.Tree]. It may be called at any
	// time, from any goroutine. nil means that the actor has no queue.
	Depth func() int
}

// Stage orders a stop. All actors of one stage stop side by side, whichever parent they have,
// and before those of a lower stage.
type Stage int

// The stages. Programs and handlers call entities and append, appended records are archived, and the services
// serve them all.
const (
	Services Stage = iota
	Archivers
	Publishers
	Entities
	Consumers
	Programs
)

// Periodic returns an actor that calls check at its start, and then at intervals. It is ready
// after the first call, and degraded while check fails.
func Periodic(name string, every time.Duration, check func(context.Context) error) Spec {
	type tick struct{}
	return Spec{Name: name, New: func(self *Self) actor.Actor {
		return actor.ReceiveFunc(func(ctx actor.Context) {
			switch ctx.Message().(type) {
			case *actor.Started, tick:
				err := check(self.Context())
				self.Ready()
				self.Repeat(every, tick{}, err)
			}
		})
	}}
}

// Program returns an actor that calls run at its start and at each restart. It is ready while run
// runs. If run returns nil, the actor leaves the tree, and its name is free again.
func Program(name string, run func(context.Context) error) Spec {
	type returned struct{}
	return Spec{Name: name, Stage: Programs, New: func(self *Self) actor.Actor {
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

// leaveTree removes c from its parent, unless the parent is stopping. An actor whose work is done
// leaves before it stops, because one stopped actor makes the health of the whole tree Stopped.
func (c *Component) leaveTree() {
	c.system.update(func() {
		if c.parent != nil && !c.parent.closing && c.parent.byName[c.spec.Name] == c {
			c.parent.children = slices.DeleteFunc(c.parent.children, func(child *Component) bool { return child == c })
			delete(c.parent.byName, c.spec.Name)
		}
	})
}

// Defaults of Policy.
const (
	DefaultMin         = 100 * time.Millisecond
	DefaultMax         = 10 * time.Second
	DefaultMaxRestarts = 10
	DefaultWithin      = time.Minute
	DefaultHealthy     = 30 * time.Second
)

// Policy is the restart policy of a supervisor. Zero fields have the documented defaults.
type Policy struct {
	// Min and Max bound the ceiling of the random pause before a restart: Min
	// for the first, doubled for each further one, never above Max. Zero means
	// 100 ms and 10 s.
	Min, Max time.Duration
	// MaxRestarts is the number of restarts after a panic that are allowed within Within; after
	// one more panic the component is Failed. Returned errors do not count. Zero means 10, a
	// negative value allows none.
	MaxRestarts int
	// Within is the window that MaxRestarts counts in. Zero means 1 minute.
	Within time.Duration
	// Healthy is how long a component must have been ready for its failure to
	// count as the first one again. Zero means 30 s.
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

// WithPolicy returns the context for the start of a runtime that restarts its components by p. Only
// tests need another policy than the default.
func WithPolicy(ctx context.Context, p Policy) context.Context {
	return context.WithValue(ctx, policyKey{}, p)
}

// PolicyFrom returns the policy of [WithPolicy], or the zero Policy.
func PolicyFrom(ctx context.Context) Policy {
	p, _ := ctx.Value(policyKey{}).(Policy)
	return p
}
