package supervise

import (
	"context"
	"time"

	"github.com/asynkron/protoactor-go/actor"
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
