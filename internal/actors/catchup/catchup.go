// Package catchup implements the actor "catchup", which serves lagging consumer groups.
//
// A group is lagging if records were trimmed from Redis before the group read them. The actor copies
// those records from the archive into the group's catch-up stream, a second Redis stream that its
// consumers also read. A lease selects one process for this work, and [trimming.Filler] does the copying.
//
// The actor is separate from the archiver, so that it keeps working while a large batch is archived, and
// can run in processes that only read the archive.
package catchup

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/engine/trimming"
	"github.com/evtlog/evtlog/internal/redis/lease"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// unattendedChecks is the number of Server.Interval intervals for which a catch-up stream may have no
// consumer before the actor is degraded.
const unattendedChecks = 10

// Server serves the lagging groups of one stream. Set the exported fields before the first use. It is
// safe for concurrent use.
type Server struct {
	Stream  evtlog.StreamName
	CatchUp *redislog.CatchUp
	// Lease selects the process that serves the groups.
	Lease   *redislog.StoredLease
	Archive archive.Archive
	// Recover waits until Redis agrees with the archive.
	Recover func(context.Context) (redislog.State, error)
	// Interval is the time between two checks of the consumers. The actor looks for lagging groups five times as often.
	Interval time.Duration
	// Activity, Memory and Observer are optional.
	Activity *activity.Tracker
	Memory   trimming.Budget
	Observer notice.Observer

	wakeups supervise.Notifier
}

// tick runs a cycle.
type tick struct{}

// groupsMayLag reports that a trim or a recovery may have created a lagging group. The mailbox
// contains at most one.
type groupsMayLag struct{}

// recordDue wakes the catch-up actor when the next record of a group with delayed delivery is due.
type recordDue struct{}

// catchUpActor serves lagging groups, whose unread records are no longer in Redis. It copies those
// records from the archive into each group's catch-up stream.
type catchUpActor struct {
	server *Server
	self   *supervise.Self
	lease  *lease.Lease
	filler trimming.Filler
	// lastCheck is when checkConsumers last queried Redis. unattendedSince stores, for each lagging
	// group without a consumer, when the group was first found in that state.
	lastCheck       time.Time
	unattendedSince map[string]time.Time
}

// Receive implements [actor.Actor].
func (l *catchUpActor) Receive(c actor.Context) {
	ctx, cfg := l.self.Context(), l.server
	switch c.Message().(type) {
	case *actor.Started, tick:
		l.self.Ready()
		asleep := cfg.Activity.Run(l.self, cfg.Interval/5, tick{}, func() error { return l.serve(ctx) })
		if asleep {
			l.lease.Release(ctx)
		}
	case groupsMayLag:
		l.server.wakeups.MarkReceived()
		l.self.After(0, tick{})
	case recordDue:
		l.self.After(0, tick{})
	case *actor.Restarting, *actor.Stopping:
		l.lease.Release(ctx)
	}
}

// serve fills the catch-up streams, and schedules a wakeup for the next record that is due in a
// delayed group.
func (l *catchUpActor) serve(ctx context.Context) (err error) {
	if !l.filler.IsStillIdle(ctx) {
		err = l.fill(ctx)
	}
	if recovery.IsMismatch(err) {
		l.lease.Release(ctx) // another process may have the right archive
	}
	if idleTime := l.filler.IdleTime(); idleTime > 0 {
		l.self.After(idleTime, recordDue{})
	}
	return err
}

func (l *catchUpActor) fill(ctx context.Context) error {
	held, err := l.lease.Hold(ctx)
	if err != nil {
		return err
	}
	if !held {
		return activity.ErrUnfinished
	}
	anyLagging, _, err := l.filler.FillOnce(ctx)
	if err != nil {
		return err
	}
	if !anyLagging {
		return nil
	}
	l.self.Report(nil) // clear an old error now, because Serve may run indefinitely
	l.unattendedSince = nil
	if l.filler.IdleTime() > 0 {
		return nil
	}
	return l.filler.Serve(ctx)
}

// checkConsumers reports the actor as degraded while a lagging group has no consumer that reads its
// catch-up stream.
func (l *catchUpActor) checkConsumers(ctx context.Context) error {
	cfg := l.server
	if time.Since(l.lastCheck) < cfg.Interval {
		return nil
	}
	l.lastCheck = time.Now()
	groups, err := cfg.CatchUp.LaggingGroups(ctx)
	if err != nil {
		return err
	}
	var reasons []error
	since := map[string]time.Time{}
	for _, g := range groups {
		unattended, err := cfg.CatchUp.Unattended(ctx, g, redislog.UnattendedAfter)
		if err != nil {
			return err
		}
		if !unattended {
			continue
		}
		since[g.Group] = cmp.Or(l.unattendedSince[g.Group], l.lastCheck)
		if l.lastCheck.Sub(since[g.Group]) >= unattendedChecks*cfg.Interval {
			reasons = append(reasons, &redislog.UnattendedError{Stream: cfg.Stream, Group: g.Group})
		}
	}
	l.unattendedSince = since
	l.self.Report(errors.Join(reasons...))
	return nil
}

// Spec returns the specification of the actor.
func (s *Server) Spec() supervise.Spec {
	return supervise.Spec{Name: "catchup", Stage: supervise.Archivers, New: func(self *supervise.Self) actor.Actor {
		s.wakeups.Component.Store(self.Component)
		l := &catchUpActor{server: s, self: self, lease: lease.New(s.Lease, lease.Config{})}
		l.filler = trimming.Filler{
			CatchUp: s.CatchUp, Stream: s.Stream, Archive: s.Archive, State: s.Recover,
			Budget: s.Memory, OnLost: func(lost notice.Lost) { s.Observer.Emit(lost) }, OnIdle: l.checkConsumers,
		}
		return l
	}}
}

// Notify tells the catch-up actor that a group may have started lagging. It never blocks.
func (s *Server) Notify() { s.wakeups.Notify(groupsMayLag{}) }
