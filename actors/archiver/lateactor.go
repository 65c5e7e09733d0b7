package archiver

import (
	"cmp"
	"context"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/actors/internal/latefill"
	"github.com/evtlog/evtlog/actors/internal/lease"
	"github.com/evtlog/evtlog/internal/activity"
	"github.com/evtlog/evtlog/internal/supervise"
)

// overtaken tells the late actor that a trim or a rewind may have made a group late. At most one
// is in the mailbox.
type overtaken struct{}

// lateActor fills the streams of late groups from the archive.
type lateActor struct {
	archiver *Archiver
	self     *supervise.Self
	lease    *lease.Lease
	filler   latefill.Filler
}

// Receive implements [actor.Actor].
func (l *lateActor) Receive(c actor.Context) {
	ctx, cfg := l.self.Context(), &l.archiver.cfg
	switch c.Message().(type) {
	case *actor.Started, tick:
		l.self.Ready()
		if cfg.Activity.Run(l.self, cfg.Every/5, tick{}, func() error { return l.serve(ctx) }) {
			l.lease.Release(ctx)
		}
	case overtaken:
		l.archiver.lateNotified.Store(false)
		l.self.After(0, tick{})
	case *actor.Restarting, *actor.Stopping:
		l.lease.Release(ctx)
	}
}

func (l *lateActor) serve(ctx context.Context) error {
	if held, err := l.lease.Hold(ctx); !held {
		return cmp.Or(err, activity.ErrUnfinished)
	}
	if late, _, err := l.filler.Pass(ctx); err != nil || !late {
		return err
	}
	l.self.Report(nil) // Serve does not return while a late group has no member
	return l.filler.Serve(ctx)
}

// LateSpec returns the actor that serves late groups, called "late". It is an actor of its own, so
// that it also works while a long run is archived, and in processes that only read the archive.
func (a *Archiver) LateSpec() supervise.Spec {
	return supervise.Spec{Name: "late", Stage: supervise.Archivers, New: func(self *supervise.Self) actor.Actor {
		a.late.Store(self.Component)
		return &lateActor{
			archiver: a, self: self, lease: lease.New(a.log, "late"),
			filler: latefill.Filler{Log: a.log, Stream: a.cfg.Stream, Archive: a.arch, Lost: a.lost},
		}
	}}
}

func (a *Archiver) notifyLate() {
	if c := a.late.Load(); c != nil && !a.lateNotified.Swap(true) {
		c.Send(overtaken{})
	}
}
