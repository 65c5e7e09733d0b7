package recovery

import (
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// reportAfter is how long a recovery may take before it appears in the runtime's health.
const reportAfter = time.Second

// tick runs a cycle. It arrives once a second unless the stream is idle, and after a request.
type tick struct{}

// Spec returns the actor "recovery", which recovers the stream before any caller needs it, and
// reports what a stream that is not ready is waiting for.
func (r *Recoverer) Spec() supervise.Spec {
	return supervise.Spec{Name: "recovery", New: func(self *supervise.Self) actor.Actor {
		r.component.Store(self.Component)
		return actor.ReceiveFunc(func(c actor.Context) {
			switch c.Message().(type) {
			case *actor.Started, tick:
				self.Ready()
				r.cfg.Activity.Run(self, time.Second, tick{}, func() error { return r.cycle(self) })
			}
		})
	}}
}

// Request tells the actor that another process may be waiting for the stream, which must then be
// initialised even if it is empty. Request never blocks.
func (r *Recoverer) Request() {
	c := r.component.Load()
	if c == nil || r.cfg.Archive == nil {
		return
	}
	pending := r.requested.Swap(true)
	if !pending {
		c.Send(tick{})
	}
}

func (r *Recoverer) cycle(self *supervise.Self) error {
	ctx := self.Context()
	requested := r.requested.Swap(false)
	state, err := r.log.Epoch().State(ctx)
	if err != nil {
		return activity.ErrUnfinished // the stream's monitor reports that Redis is unavailable
	}
	r.observed.Store(new(state.Settings))
	if err := r.SettingsErr(); err != nil && state.Ready() {
		return activity.WaitingError{Reason: err}
	}
	if r.cfg.Archive == nil {
		if state.Exists && r.log.Epoch().NeedsRecovery(state) {
			return activity.WaitingError{Reason: peerWait(self.Component.Node())}
		}
		return nil
	}
	state, err = r.awaitAndReport(self, state, requested)
	if err != nil {
		return err
	}
	return r.restoreMissingKeys(ctx, state)
}

// awaitAndReport recovers a stream that was found in the given state, and reports a slow recovery.
func (r *Recoverer) awaitAndReport(self *supervise.Self, state redislog.State, requested bool) (redislog.State, error) {
	if !state.Ready() && self.Component.Node().State == notice.Ready {
		stop := reportIfSlow(self)
		defer stop()
	}
	if requested {
		return r.Await(self.Context())
	}
	return r.AwaitReadable(self.Context())
}

// peerWait explains the wait of a process without the archive. Only a long wait is a fault, because
// the process that has the archive needs a moment after every restart of Redis.
func peerWait(health supervise.Node) error {
	if health.State == notice.Recovering && time.Since(health.Since) >= peerTimeout {
		return waitingFor(errNoPeer)
	}
	return evtlog.ErrRecovering
}

// reportIfSlow reports the stream as recovering, unless stop is called within reportAfter.
func reportIfSlow(self *supervise.Self) (stop func()) {
	reported := make(chan struct{})
	timer := time.AfterFunc(reportAfter, func() {
		self.Report(evtlog.ErrRecovering)
		close(reported)
	})
	return func() {
		prevented := timer.Stop()
		if !prevented {
			<-reported
		}
	}
}
