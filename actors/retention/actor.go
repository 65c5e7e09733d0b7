package retention

import (
	"context"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/actors/internal/trimming"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// The messages of the retention actor.
type (
	// tick applies the policy if this process holds the lease. It comes once a second, unless
	// the stream is idle.
	tick struct{}
	// trimNow applies the policy at once, and replies with the error.
	trimNow struct{ supervise.Request }
)

// retentionActor is one incarnation of the actor. It is transient: the supervisor restarts it
// after a failure, and not after a stop.
type retentionActor struct {
	*Retention
	self  *supervise.Self
	lease *trimming.Lease
}

// Receive implements [actor.Actor]. The trims run in it, so there is one at a time.
func (r retentionActor) Receive(c actor.Context) {
	ctx := r.self.Context()
	switch m := c.Message().(type) {
	case *actor.Started, tick:
		r.self.Ready()
		asleep := r.cfg.Activity.Run(r.self, time.Second, tick{}, func() error { return r.tick(ctx) })
		if asleep {
			r.lease.Release(ctx)
		}
	case trimNow:
		m.Reply(r.trim(m.Context))
	case *actor.Restarting, *actor.Stopping:
		r.lease.Release(ctx)
	}
}

func (r retentionActor) tick(ctx context.Context) error {
	held, err := r.lease.Hold(ctx)
	if err != nil {
		return err
	}
	if !held {
		return activity.ErrUnfinished
	}
	if err := r.trim(ctx); err != nil {
		return err
	}
	if err := r.point.Outcome(); err != nil {
		return err
	}
	if r.anyLate {
		return activity.ErrUnfinished
	}
	return nil
}

// Spec returns the actor, called "retention".
func (r *Retention) Spec() supervise.Spec {
	return supervise.Spec{Name: "retention", New: func(self *supervise.Self) actor.Actor {
		r.component.Store(self.Component)
		return retentionActor{r, self, trimming.NewLease(r.log, "trim")}
	}}
}

// Trim has the running actor apply the policy now. It fails if another program archives the
// stream, or with an error of Redis.
func (r *Retention) Trim(ctx context.Context) error {
	return supervise.Ask[trimNow](ctx, r.component.Load())
}
