package archiver

import (
	"context"
	"errors"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/trimming"
	"github.com/evtlog/evtlog/internal/redis/lease"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// errRestartCycle means that the worker's state is out of date, because another process has archived
// or published, or because the epoch has ended.
var errRestartCycle = errors.New("restart the cycle")

// restartIfOutdated converts the rejection of an outdated Redis command into errRestartCycle.
func restartIfOutdated(err error) error {
	if redislog.IsOutdated(err) {
		return errRestartCycle
	}
	return err
}

// worker runs the cycles of an Archiver, and holds the state between them. It is not safe for
// concurrent use, so the actor has one worker and each call of [Archiver.Flush] has another.
type worker struct {
	*Archiver
	lease *lease.Lease
	// isFlushing is true while archiveRest runs, which archives even without the lease.
	isFlushing bool
	// state contains the epoch in which batches are read, and the watermark after which they are
	// appended. inSync is false if the worker must call sync before it uses state.
	state  redislog.State
	inSync bool
	// cycle tracks the work since the last complete trim.
	cycle cycleState
	// skipsRetention is true if the current cycle does not trim for retention, although it may still trim
	// to free memory. An append with IfLast requests this delay while it searches the archive for a key's
	// last ID, because a trim could force it to search again (see [redislog.Log.DelayTrims]).
	skipsRetention bool
	// trimFinder determines how far to trim.
	trimFinder trimming.Finder
	// outage is the error of the last cycle if the archive was unavailable, and otherwise nil.
	outage *ArchiveError
	// lastForeignEntry is the Redis entry ID of the newest record that reportForeign has reported.
	lastForeignEntry string
}

func (a *Archiver) newWorker() *worker {
	return &worker{Archiver: a, lease: lease.New(a.log.Lease(redislog.ArchiveLease), lease.Config{})}
}

// holdLease acquires or renews the lease. It returns [evtlog.ErrStandby] if another process holds
// the lease, except during a flush.
func (w *worker) holdLease(ctx context.Context) error {
	held, err := w.lease.Hold(ctx)
	if w.isFlushing {
		return err
	}
	w.holdsLease.Store(held)
	if held {
		return nil
	}
	w.inSync = false
	if err != nil {
		return err
	}
	return evtlog.ErrStandby
}

// releaseLease gives up the lease. Another process may then advance the watermark.
func (w *worker) releaseLease(ctx context.Context) {
	w.lease.Release(ctx)
	w.holdsLease.Store(false)
	w.inSync = false
}

// tick runs a regular cycle. It returns nil, which allows the actor to sleep, only if this process
// has archived everything. A standby process stays awake, because the lease holder may die.
func (w *worker) tick(ctx context.Context) error {
	err := w.runCycle(ctx, evtid.ID{})
	if errors.Is(err, evtlog.ErrStandby) {
		return w.standbyStatus(ctx)
	}
	w.outage, _ = errors.AsType[*ArchiveError](err)
	if w.outage != nil || recovery.IsMismatch(err) {
		w.releaseLease(ctx) // another process may be able to archive
	}
	if err != nil {
		return err
	}
	if err := w.trimFinder.Outcome(); err != nil {
		return err
	}
	if w.cycle.hasBacklog || w.skipsRetention {
		return activity.ErrUnfinished
	}
	return nil
}

// fullCycle archives and trims until the record that is now the newest is archived. The goal is
// fixed, so that concurrent appends cannot prolong the call forever.
func (w *worker) fullCycle(ctx context.Context) error {
	newest, err := w.log.PageBefore(ctx, evtid.ID{}, evtid.Max, 1)
	if err != nil {
		return err
	}
	var goal evtid.ID
	if len(newest) > 0 {
		goal = newest[0].ID
	}
	w.cycle = cycleState{}
	return w.runCycle(ctx, goal)
}

// standbyStatus returns the result of a tick while another process holds the lease. It keeps
// returning this process's last archive error until the oldest record that was waiting has been
// archived, so that an outage stays visible while the lease moves between processes.
func (w *worker) standbyStatus(ctx context.Context) error {
	if w.outage == nil {
		return activity.ErrUnfinished
	}
	published, err := w.log.PublishedWatermark(ctx)
	if err != nil {
		return err
	}
	if published.Less(w.outage.Oldest) {
		return w.outage
	}
	w.outage = nil
	return activity.ErrUnfinished
}

// runCycle recovers if necessary, archives up to about maxCycleBytes, and trims. If goal is
// not zero, runCycle continues until goal is archived.
func (w *worker) runCycle(ctx context.Context, goal evtid.ID) error {
	err := w.cycleUntilDone(ctx, goal)
	if err != nil {
		w.cycle = cycleState{} // the retry follows a backoff, so it needs a new trim point
	}
	return err
}

func (w *worker) cycleUntilDone(ctx context.Context, goal evtid.ID) error {
	if err := w.holdLease(ctx); err != nil {
		return err
	}
	delayed, err := w.log.TrimsDelayed(ctx)
	if err != nil {
		return err
	}
	w.skipsRetention = delayed && goal.IsZero()
	for {
		more, err := w.tryCycle(ctx)
		if errors.Is(err, errRestartCycle) {
			continue
		}
		if err != nil {
			return err
		}
		reached := !w.cycle.hasBacklog || !w.state.Published.Less(goal)
		if reached && !more {
			return nil
		}
	}
}

// tryCycle runs each step of a cycle once. more is true if further archived records may be due for
// trimming.
func (w *worker) tryCycle(ctx context.Context) (more bool, err error) {
	before := w.state.Published
	if err := w.sync(ctx); err != nil {
		return false, err
	}
	if !w.state.Ready() { // the stream does not exist
		w.cycle, w.trimFinder.Held = cycleState{}, nil
		return false, nil
	}
	through, more, err := w.findTrimPoint(ctx)
	if err != nil {
		return false, err
	}
	through = evtid.Later(through, w.takeEviction())
	if err := w.archive(ctx); err != nil {
		return false, err
	}
	if w.state.Published != before {
		w.appendCount.Store(0)
		w.cfg.OnPublish()
	}
	restoreRequests, err := w.acceptRemovals(ctx)
	if err != nil {
		return false, err
	}
	err = w.trim(ctx, evtid.Earlier(through, w.state.Published))
	more = more && w.trimFinder.Held == nil && !w.state.Published.Less(through)
	if !more { // while trimming is behind, a full cycle stays full and archives only one batch
		w.cycle.bytes = 0
	}
	if err != nil {
		return more, err
	}
	return more, w.restorePending(ctx, restoreRequests)
}

// findTrimPoint returns the results of [trimming.Finder.Find], which it caches during a backlog.
func (w *worker) findTrimPoint(ctx context.Context) (through evtid.ID, more bool, err error) {
	if w.skipsRetention {
		return evtid.ID{}, false, nil
	}
	if !w.cycle.hasBacklog || !w.state.Published.Less(w.cycle.trimPoint) {
		w.cycle.trimPoint, w.cycle.moreToTrim, err = w.trimFinder.Find(ctx, w.log, w.cfg.Keep, 1)
	}
	return w.cycle.trimPoint, w.cycle.moreToTrim, err
}

// sync recovers the stream if necessary, so that the published watermark equals the archive's.
func (w *worker) sync(ctx context.Context) error {
	w.inSync = false
	state, err := w.recoverer.Sync(ctx)
	if errors.As(err, new(*recovery.RequestError)) {
		return w.arch.wrapError(ctx, w.cfg.Stream, "watermark", err)
	}
	if err != nil {
		return err
	}
	w.state, w.inSync = state, true
	return nil
}

// trim removes the archived records at or below through from Redis.
func (w *worker) trim(ctx context.Context, through evtid.ID) error {
	if through.IsZero() {
		return nil
	}
	res, err := w.log.TrimThrough(ctx, through, w.state.Published)
	w.trimFinder.Held = res.Held
	if res.Removed > 0 {
		w.cfg.Observer.Emit(notice.Trimmed{Stream: w.cfg.Stream, Through: res.Through, Removed: res.Removed})
		w.CatchUp.Notify()
	}
	return restartIfOutdated(err)
}

// maxCycleBytes is the amount of archived data after which the archiver stops to trim. Without this
// limit, a stream whose appends outpace the archiver would never be trimmed.
const maxCycleBytes = 16 << 20

// cycleState tracks the archiving between two trims.
type cycleState struct {
	bytes int
	// hasBacklog is true if archiving stopped at maxCycleBytes before the end of the stream.
	hasBacklog bool
	// trimPoint and moreToTrim cache the last result of Finder.Find, which reads many records.
	// During a backlog, the result is reused until the watermark reaches trimPoint.
	trimPoint  evtid.ID
	moreToTrim bool
}

func (s *cycleState) add(batch redislog.Batch) { s.bytes += sizeOf(batch.Records) }

// isFull reports whether a trim is due.
func (s *cycleState) isFull() bool { return s.bytes >= maxCycleBytes }
