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
// state is in the Archiver, and survives a restart of the actor.
type archiverActor struct {
	*Archiver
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
		a.main.markReceived()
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
	if err := a.archive(ctx, true); err != nil {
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
	return supervise.Spec{Name: "archiver", Stage: supervise.Archivers, New: func(self *supervise.Self) actor.Actor {
		a.main.component.Store(self.Component)
		a.evictions.component.Store(self.Component)
		if a.cfg.Activity.IsEmpty() { // any later removal is a loss, even before the first cycle
			a.downtimeChecked = true
		}
		return archiverActor{a, self}
	}}
}

// Notify tells the archiver that this process has appended n records. Once [Config.Batch] records
// have accumulated, Notify calls [Archiver.Trigger]. It never blocks.
func (a *Archiver) Notify(n int) {
	if a.cfg.Batch == 0 {
		return
	}
	gathered := a.appendCount.Add(int64(n))
	if gathered >= int64(a.cfg.Batch) {
		a.appendCount.Store(0)
		a.Trigger()
	}
}

// Trigger asks the actor to archive new records now instead of in its next cycle. It never blocks,
// and has no effect if another process holds the stream's archiving lease.
func (a *Archiver) Trigger() { a.main.notify(archiveRequested{}) }

// Active reports whether this process held the stream's archiving lease when it last checked.
func (a *Archiver) Active() bool { return a.holdsLease.Load() }

// Err returns the reason why the actor is degraded, or nil if the actor is healthy or not running.
func (a *Archiver) Err() error {
	c := a.main.component.Load()
	if c == nil {
		return nil
	}
	if node := c.Node(); node.State == notice.Degraded || node.State == notice.Recovering {
		return node.Err
	}
	return nil
}

// ArchiveAndTrim asks the running actor to archive all records that are currently in Redis and to
// apply the retention policy, and waits for the result. If another process holds the archiving
// lease, ArchiveAndTrim waits about six seconds for the lease to expire, and then returns
// [evtlog.ErrStandby].
//
// It can also return an [*ArchiveError], a [*WatermarkRegressionError] or a Redis error. Retrying
// is safe.
func (a *Archiver) ArchiveAndTrim(ctx context.Context) error {
	for deadline := time.Now().Add(2 * trimming.LeaseTTL); ; {
		if err := supervise.Ask[fullCycleRequest](ctx, a.main.component.Load()); !errors.Is(err, evtlog.ErrStandby) {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("cannot archive and trim %s: %w", a.cfg.Stream, evtlog.ErrStandby)
		}
		if err := supervise.Wait(ctx, trimming.LeaseTTL/3); err != nil {
			return err
		}
	}
}

// fullCycle archives and trims until the record that is now the newest is archived. The goal is
// fixed, so that concurrent appends cannot prolong the call forever.
func (a *Archiver) fullCycle(ctx context.Context) error {
	newest, err := a.log.PageBefore(ctx, evtid.ID{}, evtid.Max, 1)
	if err != nil {
		return err
	}
	var goal evtid.ID
	if len(newest) > 0 {
		goal = newest[0].ID
	}
	a.cycle = cycleState{}
	return a.runCycle(ctx, goal)
}

// tick runs a regular cycle. It returns nil, which allows the actor to sleep, only if this process
// has archived everything. A standby process stays awake, because the lease holder may die.
func (a *Archiver) tick(ctx context.Context) error {
	err := a.runCycle(ctx, evtid.ID{})
	if errors.Is(err, evtlog.ErrStandby) {
		return a.standbyStatus(ctx)
	}
	a.outage, _ = errors.AsType[*ArchiveError](err)
	if a.outage != nil {
		a.releaseLease(ctx) // another process may reach the archive
	}
	if err != nil {
		return err
	}
	if err := a.trimFinder.Outcome(); err != nil {
		return err
	}
	if a.deferredCycles > 0 || a.cycle.hasBacklog {
		return activity.ErrUnfinished
	}
	return nil
}

// flushPollInterval is the time between checks of the lease holder's progress.
const flushPollInterval = 20 * time.Millisecond

// Flush returns once all records that are currently in Redis are archived. It does not need a
// running actor. If an actor in any process holds the archiving lease, Flush waits up to twelve
// times [Config.Interval] for that actor, and then archives the remaining records itself.
func (a *Archiver) Flush(ctx context.Context) error {
	own := a.withOwnState()
	defer own.lease.Release(ctx)
	return own.waitUntilArchived(ctx, 12*a.cfg.Interval)
}

// flushAtStop archives the remaining records when the actor stops. It trims nothing.
func (a *Archiver) flushAtStop(ctx context.Context, deadline time.Time) error {
	if err := a.waitUntilArchived(ctx, min(a.cfg.Interval*3/2, time.Until(deadline)/2)); err != nil {
		return fmt.Errorf("archiving of %s stopped before it reached the newest records in Redis: %w", a.cfg.Stream, stopCause(ctx, err))
	}
	if err := a.checkHeadAtStop(ctx); err != nil {
		return fmt.Errorf("%s is archived, but its newest records may be redelivered if Redis loses its data: %w", a.cfg.Stream, stopCause(ctx, err))
	}
	return nil
}

// stopCause replaces err with a timeout if ctx has ended, because the supervisor does not report
// cancellation errors from a stopping actor.
func stopCause(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.DeadlineExceeded
	}
	return err
}

// waitUntilArchived gives the lease holder up to wait to archive the records that are now in Redis,
// and then archives the rest itself.
func (a *Archiver) waitUntilArchived(ctx context.Context, wait time.Duration) error {
	newest, err := a.log.PageBefore(ctx, evtid.ID{}, evtid.Max, 1)
	if err != nil {
		return err
	}
	if len(newest) == 0 {
		return nil
	}
	// Prefer to wait for the lease holder. Concurrent archiving loses nothing, but may cause a
	// batch to be redelivered.
	for began := time.Now(); ; {
		published, err := a.log.PublishedWatermark(ctx)
		if err != nil {
			return err
		}
		if !published.Less(newest[0].ID) {
			return nil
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
		if err := supervise.Wait(ctx, flushPollInterval); err != nil {
			return err
		}
	}
}

// archiveRest archives the records through goal, with or without the lease.
func (a *Archiver) archiveRest(ctx context.Context, goal evtid.ID) error {
	a.isFlushing = true
	defer func() { a.isFlushing = false }()
	if err := a.syncWatermark(ctx); err != nil {
		return err
	}
	for more := true; more; more = a.cycle.hasBacklog && a.watermark.Less(goal) {
		a.cycle = cycleState{}
		if err := a.archive(ctx, true); err != nil {
			return err
		}
	}
	return a.checkHead(ctx)
}

// archivedElsewhere reports whether err only means that another process has archived records since
// published was read.
func archivedElsewhere(err error, published evtid.ID) bool {
	var regression *WatermarkRegressionError
	return errors.Is(err, errRestartCycle) || errors.As(err, &regression) && regression.Published != published
}

// unattendedChecks is the number of Config.Interval intervals for which a catch-up stream may have no
// consumer before the actor is degraded.
const unattendedChecks = 10

// groupsMayLag reports that a trim or a rewind may have created a lagging group. The mailbox
// contains at most one.
type groupsMayLag struct{}

// recordDue wakes the catch-up actor when the next record of a group with delayed delivery is due.
type recordDue struct{}

// catchUpActor serves lagging groups, whose unread records are no longer in Redis. It copies those
// records from the archive into each group's catch-up stream.
type catchUpActor struct {
	archiver *Archiver
	self     *supervise.Self
	lease    *trimming.Lease
	filler   trimming.Filler
	// lastCheck is when checkConsumers last queried Redis. unattendedSince stores, for each lagging
	// group without a consumer, when the group was first found in that state.
	lastCheck       time.Time
	unattendedSince map[string]time.Time
}

// Receive implements [actor.Actor].
func (l *catchUpActor) Receive(c actor.Context) {
	ctx, cfg := l.self.Context(), &l.archiver.cfg
	switch c.Message().(type) {
	case *actor.Started, tick:
		l.self.Ready()
		asleep := cfg.Activity.Run(l.self, cfg.Interval/5, tick{}, func() error { return l.serve(ctx) })
		if asleep {
			l.lease.Release(ctx)
		}
	case groupsMayLag:
		l.archiver.catchUp.markReceived()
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
	log, cfg := l.archiver.log, &l.archiver.cfg
	if time.Since(l.lastCheck) < cfg.Interval {
		return nil
	}
	l.lastCheck = time.Now()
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
		since[g.Group] = cmp.Or(l.unattendedSince[g.Group], l.lastCheck)
		if l.lastCheck.Sub(since[g.Group]) >= unattendedChecks*cfg.Interval {
			reasons = append(reasons, &redislog.UnattendedError{Stream: cfg.Stream, Group: g.Group})
		}
	}
	l.unattendedSince = since
	l.self.Report(errors.Join(reasons...))
	return nil
}

// CatchUpSpec returns the specification of the actor that copies archived records back into Redis
// for lagging consumer groups. This actor is separate from the archiver's, so that it keeps working
// while a large batch is archived, and can run in processes that only read the archive.
func (a *Archiver) CatchUpSpec() supervise.Spec {
	return supervise.Spec{Name: "catchup", Stage: supervise.Archivers, New: func(self *supervise.Self) actor.Actor {
		a.catchUp.component.Store(self.Component)
		l := &catchUpActor{archiver: a, self: self, lease: trimming.NewLease(a.log, "late")}
		l.filler = trimming.Filler{Log: a.log, Stream: a.cfg.Stream, Archive: a.arch, Budget: a.cfg.Memory, OnLost: a.reportLost, OnIdle: l.checkConsumers}
		return l
	}}
}

// NotifyCatchUp tells the catch-up actor that a group may have started lagging. It never blocks.
func (a *Archiver) NotifyCatchUp() { a.catchUp.notify(groupsMayLag{}) }

// notifier sends notifications to an actor, and coalesces them so that the mailbox contains at most
// one. It is safe for concurrent use.
type notifier struct {
	// component is nil before the actor's start.
	component atomic.Pointer[supervise.Component]
	isPending atomic.Bool
}

// notify sends message, unless the actor has not started or the previous message is still pending.
func (a *notifier) notify(message any) {
	c := a.component.Load()
	if c == nil {
		return
	}
	waiting := a.isPending.Swap(true)
	if !waiting {
		c.Send(message)
	}
}

// markReceived allows the next notification. The actor calls it when it handles the message.
func (a *notifier) markReceived() { a.isPending.Store(false) }
