package archiver

import (
	"context"
	"errors"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// The archiver actor's messages.
type (
	// tick runs a cycle. It arrives at intervals of Config.Interval, unless the stream is idle.
	tick struct{}
	// archiveRequested archives the new records immediately. The mailbox contains at most one.
	archiveRequested struct{}
	// fullCycleRequest runs fullCycle and replies with its error.
	fullCycleRequest struct{ supervise.Request }
)

// archiverActor runs the archiver's cycles, each of which archives new records and trims Redis. Its
// worker survives a restart of the actor.
type archiverActor struct {
	*worker
	self *supervise.Self
}

// Receive implements [actor.Actor]. Cycles run inside Receive, so they never overlap.
func (a archiverActor) Receive(c actor.Context) {
	ctx := a.self.Context()
	switch m := c.Message().(type) {
	case *actor.Started, tick:
		a.self.Ready()
		asleep := a.cfg.Activity.Run(a.self, a.cfg.Interval, tick{}, func() error { return a.tick(ctx) })
		if asleep {
			a.releaseLease(ctx)
		}
		a.continueIfBehind()
	case archiveRequested:
		a.main.MarkReceived()
		a.archiveNow(ctx)
	case evictionRequested:
		a.scheduleEviction()
	case fullCycleRequest:
		m.Reply(a.fullCycle(m.Context))
		a.continueIfBehind()
	case *actor.Restarting:
		a.releaseLease(ctx)
	case *actor.Stopping:
		a.self.Fail(a.flushAtStop(a.self.WorkContext(), a.self.WorkDeadline()))
		a.releaseLease(ctx)
	}
}

// archiveNow archives new records without the other steps of a cycle. After a failure, it leaves
// the retries to the regular cycles, which back off.
func (a archiverActor) archiveNow(ctx context.Context) {
	if !a.inSync || a.cycle.hasBacklog { // the next tick does the work
		return
	}
	if err := a.archiveNew(ctx); err != nil {
		if outage, ok := errors.AsType[*ArchiveError](err); ok {
			a.outage = outage
			a.self.Report(err)
		}
		a.inSync = false
		a.self.After(0, tick{})
	}
	if a.cycle.isFull() {
		a.self.After(0, tick{})
	}
}

// continueIfBehind schedules the next cycle immediately if a backlog remains. Messages that are
// already in the mailbox are handled first.
func (a archiverActor) continueIfBehind() {
	if a.cycle.hasBacklog {
		a.self.After(0, tick{})
	}
}

// Spec returns the specification from which a supervisor starts the actor "archiver", which
// archives and trims the stream.
func (a *Archiver) Spec() supervise.Spec {
	w := a.newWorker()
	return supervise.Spec{Name: "archiver", Stage: supervise.Archivers, New: func(self *supervise.Self) actor.Actor {
		a.main.Component.Store(self.Component)
		a.evictions.Component.Store(self.Component)
		return archiverActor{w, self}
	}}
}
