package archiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/internal/trimming"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// The messages of the archiver.
type (
	// tick runs a pass. It comes once in Config.Every, unless the stream is idle.
	tick struct{}
	// appended archives the new records at once. At most one is in the mailbox.
	appended struct{}
	// fullPass runs a pass that archives everything, and replies with its error.
	fullPass struct{ supervise.Request }
)

// archiverActor is one incarnation of the archiver.
type archiverActor struct {
	*Archiver
	self *supervise.Self
}

// Receive implements [actor.Actor]. The passes run in it, so there is one at a time.
func (a archiverActor) Receive(c actor.Context) {
	ctx := a.self.Context()
	switch m := c.Message().(type) {
	case *actor.Started, tick:
		a.self.Ready()
		asleep := a.cfg.Activity.Run(a.self, a.cfg.Every, tick{}, func() error { return a.tick(ctx) })
		if asleep {
			a.release(ctx)
		}
		a.continueIfBehind()
	case appended:
		a.main.received()
		a.archiveNow(ctx)
	case evictionRequested:
		a.scheduleEviction()
	case fullPass:
		m.Reply(a.fullPass(m.Context))
		a.continueIfBehind()
	case *actor.Restarting:
		a.release(ctx)
	case *actor.Stopping:
		a.self.Fail(a.flush(a.self.WorkContext(), a.self.WorkDeadline()))
		a.release(ctx)
	}
}

// archiveNow archives without a whole pass. After a failure the ticks retry, with a backoff.
func (a archiverActor) archiveNow(ctx context.Context) {
	if !a.compared || a.stint.behind { // then a tick is due
		return
	}
	if err := a.archive(ctx, true); err != nil {
		if away, ok := errors.AsType[*ArchiveError](err); ok {
			a.away = away
			a.self.Report(err)
		}
		a.compared = false
		a.self.After(0, tick{})
	}
	if a.stint.isFull() {
		a.self.After(0, tick{})
	}
}

// continueIfBehind begins the next pass at once, after the messages in the mailbox.
func (a archiverActor) continueIfBehind() {
	if a.stint.behind {
		a.self.After(0, tick{})
	}
}

// Spec returns the actor that archives and trims, called "archiver".
func (a *Archiver) Spec() supervise.Spec {
	return supervise.Spec{Name: "archiver", Stage: supervise.Archivers, New: func(self *supervise.Self) actor.Actor {
		a.main.component.Store(self.Component)
		a.evictions.component.Store(self.Component)
		if a.cfg.Activity.IsEmpty() { // each later removal is a loss, even before the first pass
			a.resumed = true
		}
		return archiverActor{a, self}
	}}
}

// Notify counts n appended records, and has them archived once [Config.Batch] have gathered. It
// never blocks.
func (a *Archiver) Notify(n int) {
	if a.cfg.Batch == 0 {
		return
	}
	gathered := a.gathered.Add(int64(n))
	if gathered >= int64(a.cfg.Batch) {
		a.gathered.Store(0)
		a.Trigger()
	}
}

// Trigger has the new records archived at once, if this process has the lease. It never blocks.
func (a *Archiver) Trigger() { a.main.notify(appended{}) }

// Active reports whether this process had the lease at its last check.
func (a *Archiver) Active() bool { return a.active.Load() }

// Err returns the reason why the running actor fails to archive, or nil.
func (a *Archiver) Err() error {
	c := a.main.component.Load()
	if c == nil {
		return nil
	}
	if node := c.Node(); node.State == notice.Degraded {
		return node.Err
	}
	return nil
}

// ArchiveAndTrim has the running actor archive all records that are in the stream now, and trim it. If
// another process has just ended, ArchiveAndTrim waits until its lease expires.
//
// Errors: [*ArchiveError], [*WatermarkRegressionError], [evtlog.ErrStandby] if another process archives the stream,
// and those of Redis. It is safe to repeat.
func (a *Archiver) ArchiveAndTrim(ctx context.Context) error {
	for deadline := time.Now().Add(2 * trimming.LeaseTTL); ; {
		if err := supervise.Ask[fullPass](ctx, a.main.component.Load()); !errors.Is(err, evtlog.ErrStandby) {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("archiver: archive and trim %s: %w; its passes archive and trim it", a.cfg.Stream, evtlog.ErrStandby)
		}
		if err := supervise.Wait(ctx, trimming.LeaseTTL/3); err != nil {
			return err
		}
	}
}

// fullPass ends with the record that is the newest one now, however fast others follow.
func (a *Archiver) fullPass(ctx context.Context) error {
	newest, err := a.log.PageBefore(ctx, evtid.ID{}, evtid.Max, 1)
	if err != nil {
		return err
	}
	var goal evtid.ID
	if len(newest) > 0 {
		goal = newest[0].ID
	}
	a.stint = stint{}
	return a.pass(ctx, goal)
}

// tick runs a regular pass. The actor may sleep only after a pass of its own has archived
// everything: the holder of the lease may die.
func (a *Archiver) tick(ctx context.Context) error {
	err := a.pass(ctx, evtid.ID{})
	if errors.Is(err, evtlog.ErrStandby) {
		return a.stillAway(ctx)
	}
	a.away, _ = errors.AsType[*ArchiveError](err)
	if a.away != nil {
		a.release(ctx) // another process may reach the archive
	}
	if err == nil {
		err = a.point.Outcome()
	}
	if err == nil && (a.waited > 0 || a.stint.behind) {
		return activity.ErrUnfinished
	}
	return err
}

// flushPoll is the time between two checks whether the holder of the lease has archived.
const flushPoll = 20 * time.Millisecond

// Flush returns once the records that Redis has now are archived. It needs no running actor.
// If an actor holds the lease, Flush waits for twelve of its passes, and then archives the rest itself.
func (a *Archiver) Flush(ctx context.Context) error {
	own := a.withOwnState()
	defer own.lease.Release(ctx)
	return own.waitUntilArchived(ctx, 12*a.cfg.Every)
}

// flush archives the records that only Redis has, when the actor stops. It trims nothing.
func (a *Archiver) flush(ctx context.Context, deadline time.Time) error {
	if err := a.waitUntilArchived(ctx, min(a.cfg.Every*3/2, time.Until(deadline)/2)); err != nil {
		return fmt.Errorf("the archiver of %s stopped before it had archived the newest records in redis: %w", a.cfg.Stream, stopCause(ctx, err))
	}
	if err := a.checkHeadAtStop(ctx); err != nil {
		return fmt.Errorf("%s is archived, but its newest records may be redelivered if redis loses its data: %w", a.cfg.Stream, stopCause(ctx, err))
	}
	return nil
}

// stopCause returns a timeout in place of err if the time to stop is over, because a stop does not report cancellations.
func stopCause(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.DeadlineExceeded
	}
	return err
}

// waitUntilArchived gives the holder of the lease some time, and then archives the
// rest itself.
func (a *Archiver) waitUntilArchived(ctx context.Context, wait time.Duration) error {
	newest, err := a.log.PageBefore(ctx, evtid.ID{}, evtid.Max, 1)
	if err != nil || len(newest) == 0 {
		return err
	}
	// Two processes that archive at once lose nothing, but groups may get a run twice.
	for began := time.Now(); ; {
		published, err := a.log.PublishedWatermark(ctx)
		if err != nil || !published.Less(newest[0].ID) {
			return err
		}
		held, err := a.lease.Hold(ctx)
		if err != nil {
			return err
		}
		if held || time.Since(began) >= wait {
			if err := a.archiveRest(ctx, newest[0].ID); !archivedElsewhere(err, published) {
				return err
			}
		}
		if err := supervise.Wait(ctx, flushPoll); err != nil {
			return err
		}
	}
}

// archiveRest archives the records through goal, with or without the lease.
func (a *Archiver) archiveRest(ctx context.Context, goal evtid.ID) error {
	a.flushing = true
	defer func() { a.flushing = false }()
	if err := a.compare(ctx); err != nil {
		return err
	}
	for more := true; more; more = a.stint.behind && a.watermark.Less(goal) {
		a.stint = stint{}
		if err := a.archive(ctx, true); err != nil {
			return err
		}
	}
	return a.checkHead(ctx)
}

// archivedElsewhere reports whether err only says that another process has archived since published was read.
func archivedElsewhere(err error, published evtid.ID) bool {
	var setBack *WatermarkRegressionError
	return errors.Is(err, errAgain) || errors.As(err, &setBack) && setBack.Published != published
}

// unattendedChecks is how many checks, one in Config.Every, a member has to begin reading a late stream.
const unattendedChecks = 10

// overtaken means that a trim or a rewind may have made a group late. At most one
// is in the mailbox.
type overtaken struct{}

// due wakes the late actor once a delayed group has a record to read.
type due struct{}

// lateActor fills the streams of late groups from the archive.
type lateActor struct {
	archiver *Archiver
	self     *supervise.Self
	lease    *trimming.Lease
	filler   trimming.Filler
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
		asleep := cfg.Activity.Run(l.self, cfg.Every/5, tick{}, func() error { return l.serve(ctx) })
		if asleep {
			l.lease.Release(ctx)
		}
	case overtaken:
		l.archiver.late.received()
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
	held, err := l.lease.Hold(ctx)
	if err != nil {
		return err
	}
	if !held {
		return activity.ErrUnfinished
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
	groups, err := log.LaggingGroups(ctx)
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

// CatchUpSpec returns the actor that serves late groups, called "late". It is an actor of its own, so
// that it also works while a long run is archived, and in processes that only read the archive.
func (a *Archiver) CatchUpSpec() supervise.Spec {
	return supervise.Spec{Name: "late", Stage: supervise.Archivers, New: func(self *supervise.Self) actor.Actor {
		a.late.component.Store(self.Component)
		l := &lateActor{archiver: a, self: self, lease: trimming.NewLease(a.log, "late")}
		l.filler = trimming.Filler{Log: a.log, Stream: a.cfg.Stream, Archive: a.arch, Budget: a.cfg.Memory, Lost: a.lost, Idle: l.checkMembers}
		return l
	}}
}

func (a *Archiver) notifyLate() { a.late.notify(overtaken{}) }

// address leads to an actor, and keeps at most one notification in its mailbox. It is safe for concurrent use.
type address struct {
	// component is nil before the actor's start.
	component atomic.Pointer[supervise.Component]
	notified  atomic.Bool
}

// notify sends a message, unless the actor has not started, or has not received the last one.
func (a *address) notify(message any) {
	c := a.component.Load()
	if c == nil {
		return
	}
	waiting := a.notified.Swap(true)
	if !waiting {
		c.Send(message)
	}
}

// received allows the next notification.
func (a *address) received() { a.notified.Store(false) }
