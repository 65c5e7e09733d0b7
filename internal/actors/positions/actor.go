package positions

import (
	"context"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/notice"
)

// The messages of the actor.
type (
	// tick runs a cycle. It arrives once a second, unless the stream is idle.
	tick struct{}
	// notification runs a cycle immediately. The mailbox contains at most one.
	notification struct{}
)

// Spec returns the specification of the actor "positions", which periodically stores the consumer
// groups' positions in the archive. The actor stops after the consumers and the archivers, and
// stores the final positions as it stops.
func (k *Keeper) Spec() supervise.Spec {
	return supervise.Spec{Name: "positions", Stage: supervise.Services, New: func(self *supervise.Self) actor.Actor {
		k.component.Store(self.Component)
		return actor.ReceiveFunc(func(c actor.Context) {
			switch c.Message().(type) {
			case *actor.Started, tick:
				self.Ready()
				k.runCycle(self, storeUnlessOthersDo)
			case notification:
				k.notified.Store(false)
				k.runCycle(self, storeChanges)
			case *actor.Stopping:
				k.storeAtStop(self)
			}
		})
	}}
}

func (k *Keeper) runCycle(self *supervise.Self, mode syncMode) {
	k.cfg.Activity.Run(self, time.Second, tick{}, func() error {
		got, err := k.store(self.Context(), mode)
		if err != nil {
			return err
		}
		if got.mayChange {
			return activity.ErrUnfinished
		}
		return nil
	})
}

// storeAtStop stores the final positions. An error fails the stop only with the in-process Redis,
// because an external Redis still holds the positions afterwards.
func (k *Keeper) storeAtStop(self *supervise.Self) {
	ctx := self.WorkContext()
	err := k.Store(ctx)
	if err == nil {
		return
	}
	k.cfg.Observer.Emit(notice.PositionsNotStored{Stream: k.cfg.Stream, Err: err})
	if !k.cfg.InProcess {
		return
	}
	if ctx.Err() != nil {
		err = context.DeadlineExceeded // the supervisor does not report cancellation errors during a stop
	}
	self.Fail(fmt.Errorf("the next start may redeliver records of %s: %w", k.cfg.Stream, err))
}

// Notify asks the actor to store the positions now. It never blocks.
func (k *Keeper) Notify() {
	c := k.component.Load()
	if c == nil {
		return
	}
	inMailbox := k.notified.Swap(true)
	if !inMailbox {
		c.Send(notification{})
	}
}

// Touch keeps the actor awake after a change that is not visible in the Redis stream itself. It
// never blocks.
func (k *Keeper) Touch() { k.cfg.Activity.Touch() }
