package positions

import (
	"context"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/notice"
)

// The messages of the actor.
type (
	// tick runs a pass. It comes once a second, unless the stream is idle.
	tick struct{}
	// notification runs a pass at once. At most one is in the mailbox.
	notification struct{}
)

// Spec returns the actor, called "positions". It stops after the consumers and the archivers, and
// then stores the positions a last time.
func (k *Keeper) Spec() supervise.Spec {
	return supervise.Spec{Name: "positions", Stage: supervise.Services, New: func(self *supervise.Self) actor.Actor {
		k.component.Store(self.Component)
		return actor.ReceiveFunc(func(c actor.Context) {
			switch c.Message().(type) {
			case *actor.Started, tick:
				self.Ready()
				k.pass(self, unlessOthersDo)
			case notification:
				k.notified.Store(false)
				k.pass(self, always)
			case *actor.Stopping:
				k.storeAtStop(self)
			}
		})
	}}
}

func (k *Keeper) pass(self *supervise.Self, when mode) {
	k.cfg.Activity.Run(self, time.Second, tick{}, func() error {
		if when == unlessOthersDo && k.isUnusedDeadStream(self.Context()) {
			return nil
		}
		got, err := k.store(self.Context(), when)
		if err == nil && got.busy {
			return activity.ErrUnfinished
		}
		return err
	})
}

// isUnusedDeadStream reports whether neither Redis nor the archive has a trace of this dead stream. Most
// have none, and their first pass would cost as much as that of their stream.
func (k *Keeper) isUnusedDeadStream(ctx context.Context) bool {
	if !k.cfg.Stream.IsDead() || !k.cfg.Activity.IsEmpty() {
		return false
	}
	for _, stream := range []evtlog.StreamName{k.cfg.Stream, k.cfg.Stream.Positions()} {
		if w, err := k.watermark(ctx, stream); err != nil || !w.IsZero() {
			return false
		}
	}
	return true
}

// storeAtStop fails the stop only if Redis ends with the process. Any other Redis keeps the positions.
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
		err = context.DeadlineExceeded // a stop does not report cancellations
	}
	self.Fail(fmt.Errorf("the next start may redeliver records of %s: %w", k.cfg.Stream, err))
}

// Notify has the actor run a pass now. It never blocks.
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

// Touch keeps the passes running after a change that the live stream does not show. It never blocks.
func (k *Keeper) Touch() { k.cfg.Activity.Touch() }
