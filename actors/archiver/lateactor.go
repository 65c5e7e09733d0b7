package archiver

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/actors/internal/latefill"
	"github.com/evtlog/evtlog/actors/internal/lease"
	"github.com/evtlog/evtlog/internal/activity"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/supervise"
)

// unattendedChecks is how many checks, one in Config.Every, a member has to begin reading a late stream.
const unattendedChecks = 10

// overtaken tells the late actor that a trim or a rewind may have made a group late. At most one
// is in the mailbox.
type overtaken struct{}

// due wakes the late actor once a delayed group has a record to read.
type due struct{}

// lateActor fills the streams of late groups from the archive.
type lateActor struct {
	archiver *Archiver
	self     *supervise.Self
	lease    *lease.Lease
	filler   latefill.Filler
	// checked is the time of the last checkMembers. unattended has the time since which a group has
	// had no member in each check.
	checked    time.Time
	unattended map[string]time.Time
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
	case due:
		l.self.After(0, tick{})
	case *actor.Restarting, *actor.Stopping:
		l.lease.Release(ctx)
	}
}

// serve fills the late streams, and sets the timer for the next due record of the delayed groups.
func (l *lateActor) serve(ctx context.Context) (err error) {
	if !l.filler.StillRests(ctx) {
		err = l.fill(ctx)
	}
	if rest := l.filler.Rest(); rest > 0 {
		l.self.After(rest, due{})
	}
	return err
}

func (l *lateActor) fill(ctx context.Context) error {
	if held, err := l.lease.Hold(ctx); !held {
		return cmp.Or(err, activity.ErrUnfinished)
	}
	if late, _, err := l.filler.Pass(ctx); err != nil || !late {
		return err
	}
	l.self.Report(nil) // Serve does not return while a late group has no member
	l.unattended = nil
	if l.filler.Rest() > 0 {
		return nil
	}
	return l.filler.Serve(ctx)
}

// checkMembers makes the actor degraded while a late group has no member that reads its late stream.
func (l *lateActor) checkMembers(ctx context.Context) error {
	log, cfg := l.archiver.log, &l.archiver.cfg
	if time.Since(l.checked) < cfg.Every {
		return nil
	}
	l.checked = time.Now()
	groups, err := log.LateGroups(ctx)
	if err != nil {
		return err
	}
	var reasons []error
	since := map[string]time.Time{}
	for _, g := range groups {
		unattended, err := log.Unattended(ctx, g, redislog.UnattendedAfter)
		if err != nil {
			return err
		}
		if !unattended {
			continue
		}
		since[g.Group] = cmp.Or(l.unattended[g.Group], l.checked)
		if l.checked.Sub(since[g.Group]) >= unattendedChecks*cfg.Every {
			reasons = append(reasons, &redislog.UnattendedError{Stream: cfg.Stream, Group: g.Group})
		}
	}
	l.unattended = since
	l.self.Report(errors.Join(reasons...))
	return nil
}

// LateSpec returns the actor that serves late groups, called "late". It is an actor of its own, so
// that it also works while a long run is archived, and in processes that only read the archive.
func (a *Archiver) LateSpec() supervise.Spec {
	return supervise.Spec{Name: "late", Stage: supervise.Archivers, New: func(self *supervise.Self) actor.Actor {
		a.late.Store(self.Component)
		l := &lateActor{archiver: a, self: self, lease: lease.New(a.log, "late")}
		l.filler = latefill.Filler{Log: a.log, Stream: a.cfg.Stream, Archive: a.arch, Lost: a.lost, Idle: l.checkMembers}
		return l
	}}
}

func (a *Archiver) notifyLate() {
	if c := a.late.Load(); c != nil && !a.lateNotified.Swap(true) {
		c.Send(overtaken{})
	}
}
