package retention

import (
	"context"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/lease"
)

// The messages of the retention actor.
type (
	// tick applies the policy if this process holds the lease. It arrives once a second, unless the
	// stream is idle.
	tick struct{}
	// trimNow applies the policy immediately, and replies with the error.
	trimNow struct{ supervise.Request }
)

// retentionActor periodically applies the retention policy to a stream without an archive. The
// supervisor restarts the actor after a failure, but not after a stop.
type retentionActor struct {
	*Retention
	self  *supervise.Self
	lease *lease.Lease
}

// Receive implements [actor.Actor]. Trims run inside Receive, so they never overlap.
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

// tick trims if this process holds the lease. It returns activity.ErrUnfinished to keep the actor
// awake while another process holds the lease or a group is lagging.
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
	if err := r.trimFinder.Outcome(); err != nil {
		return err
	}
	if r.anyLagging {
		return activity.ErrUnfinished
	}
	return nil
}

// Spec returns the specification from which a supervisor starts the actor "retention".
func (r *Retention) Spec() supervise.Spec {
	return supervise.Spec{Name: "retention", New: func(self *supervise.Self) actor.Actor {
		r.component.Store(self.Component)
		return retentionActor{r, self, lease.New(r.log.Lease("trim"), lease.Config{})}
	}}
}

// Trim asks the running actor to apply the retention policy now, and waits for the result. It
// returns an error if Redis fails or another process archives the stream.
func (r *Retention) Trim(ctx context.Context) error {
	return supervise.Ask[trimNow](ctx, r.component.Load())
}
