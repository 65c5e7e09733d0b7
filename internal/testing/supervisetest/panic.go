package supervisetest

import (
	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// Panic is a message for an actor of [Panicking].
type Panic struct{}

// Panicking returns the actor of spec, with a Receive that panics at a [Panic].
func Panicking(spec supervise.Spec) supervise.Spec {
	produce := spec.New
	spec.New = func(self *supervise.Self) actor.Actor {
		a := produce(self)
		return actor.ReceiveFunc(func(ctx actor.Context) {
			if _, ok := ctx.Message().(Panic); ok {
				panic("planted in Receive")
			}
			a.Receive(ctx)
		})
	}
	return spec
}
