package deadlines

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/lease"
)

const (
	// cycleInterval is how often the scheduler of an active stream looks for new records.
	cycleInterval = 100 * time.Millisecond
	// requestTimeout limits a request for the watermark, and checkpointTimeout the transfer of a checkpoint.
	requestTimeout    = 5 * time.Second
	checkpointTimeout = time.Minute
)

var errUnfired = errors.New("some deadlines have passed but have not fired, or some keys have not been evaluated")

type (
	// tick starts a cycle.
	tick struct{}
	// alarm means that the earliest timer is due.
	alarm struct{}
	// drainRequest asks to wake the entities that are due. The reply is nil if there are none.
	drainRequest struct{ supervise.Request }
)

// worker is the scheduler's actor, and is replaced after a restart. Wake-ups run on their own goroutines.
type worker struct {
	*Scheduler
	self *supervise.Self
	// lease selects the process that wakes the stream's entities. It is separate from the archiver's
	// lease, whose holder may run no entities.
	//
	// A sleeping scheduler lets the lease expire. Each other process then takes the lease in turn, brings
	// its own index up to date, and sets its own alarm for the next deadline. If one process dies, the
	// others still wake up in time, so nobody has to poll the lease of an idle stream.
	lease *lease.Lease

	slots     slots
	index     *index
	evaluator evaluator

	// loaded is false if the worker must load the archive's checkpoint, which may be newer than the index.
	loaded bool
	// restarts is the value of [redislog.Log.Restarts] when Redis was last read.
	restarts int64
	// firing is true if the last cycle brought the index up to date and did not end in sleep.
	firing bool
	// lateSince is the time since which there have been late timers, or zero.
	lateSince time.Time
	// savedAt is the time of the last checkpoint, or of the worker's start.
	savedAt time.Time
	// warnedOfUnknown is true once a timer that this release does not know has been logged.
	warnedOfUnknown bool
}

// Receive implements [actor.Actor].
func (w *worker) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		w.self.Ready()
		w.runCycle()
	case tick:
		w.runCycle()
	case alarm:
		if w.firing {
			w.wakeDue()
		} else {
			w.runCycle()
		}
	case *wakeUp:
		w.finish(m)
		if w.firing {
			w.wakeDue()
		}
	case *evaluation:
		w.finishEvaluation(m)
	case released:
		w.takeBack(m)
	case drainRequest:
		m.Reply(w.drain(m.Context))
	case *actor.Restarting:
		w.lease.Release(w.self.Context())
	case *actor.Stopping:
		w.saveScan()
		w.lease.Release(w.self.Context())
	}
}

func (w *worker) runCycle() {
	asleep := w.cfg.Activity.Run(w.self, cycleInterval, tick{}, func() error { return w.cycle(w.self.Context()) })
	if asleep {
		w.firing = false
	}
}

// cycle returns nil if the actor may sleep until the stream changes or the alarm arrives.
func (w *worker) cycle(ctx context.Context) error {
	w.firing = false
	held, err := w.lease.Hold(ctx)
	if err != nil {
		return errors.Join(err, w.countTimers())
	}
	if !held {
		w.standBy()
		return activity.ErrUnfinished
	}
	if err := w.catchUp(ctx); err != nil {
		return errors.Join(err, w.countTimers())
	}
	w.firing = true
	w.wakeDue()
	w.evaluateForAWhile()
	problem := w.findProblem()
	if err := w.saveIfDue(ctx); err != nil {
		return err
	}
	if problem != nil {
		return activity.WaitingError{Reason: problem}
	}
	return w.checkFinished(ctx)
}

func (w *worker) standBy() {
	w.loaded, w.lateSince = false, time.Time{}
	w.pending.Store(0)
	w.overdue.Store(0)
	w.evaluating.Store(false)
}

// checkFinished keeps the actor awake while wake-ups are outstanding or records await archiving,
// because the progress of the archive alone would not wake it.
func (w *worker) checkFinished(ctx context.Context) error {
	if !w.index.isSettled(w.cfg.Now()) {
		return activity.ErrUnfinished
	}
	unread, _, err := w.cfg.Redis.Page(ctx, w.index.through, evtid.Max, 1)
	if err != nil {
		return err
	}
	if len(unread) > 0 {
		return activity.ErrUnfinished
	}
	return nil
}

func (w *worker) drain(ctx context.Context) error {
	if err := w.catchUp(ctx); err != nil {
		return err
	}
	w.wakeDue()
	w.evaluateForAWhile()
	problem := w.findProblem()
	if w.index.isSettled(w.cfg.Now()) {
		return nil
	}
	if problem != nil {
		return problem
	}
	return errUnfired
}

// catchUp indexes the new records. After an error, the next call resumes where this one stopped.
func (w *worker) catchUp(ctx context.Context) error {
	if err := w.load(ctx); err != nil {
		return fmt.Errorf("cannot read the checkpoint of deadlines: %w", err)
	}
	end, err := w.durableEnd(ctx)
	if err != nil {
		return err
	}
	w.discardIfInvalid(end)
	if err := w.readThrough(ctx, end); err != nil {
		return err
	}
	scans := w.index.adopt()
	if scans {
		w.cfg.Logger.Info("evaluating the deadlines of existing keys", "stream", w.cfg.Stream, "version", w.cfg.Version)
	}
	return nil
}

func (w *worker) readThrough(ctx context.Context, end evtlog.ID) error {
	if end == w.index.through {
		return nil
	}
	for r, err := range w.read(ctx, w.index.through, end) {
		if err != nil {
			return fmt.Errorf("cannot read new deadlines: %w", err)
		}
		w.index.add(r)
		w.scheduleRemoval(r)
	}
	w.index.through = end
	return nil
}

// durableEnd returns the ID up to which records may be indexed.
func (w *worker) durableEnd(ctx context.Context) (evtlog.ID, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if w.cfg.Archive != nil {
		return w.cfg.Reader.Watermark(ctx)
	}
	end, _, err := w.cfg.Reader.End(ctx)
	return end, err
}

// discardIfInvalid starts a new index if the log may have lost indexed records. Without an archive,
// that can happen whenever Redis restarts.
func (w *worker) discardIfInvalid(end evtlog.ID) {
	restarts := w.cfg.Redis.Restarts()
	mayHaveLostData := w.cfg.Archive == nil && restarts != w.restarts
	w.restarts = restarts
	if mayHaveLostData || end.Less(w.index.through) {
		w.index = w.emptyIndex()
	}
}

func (w *worker) load(ctx context.Context) error {
	if w.loaded || w.cfg.Archive == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	stored, err := loadCheckpoint(ctx, w.cfg.Archive, w.cfg.Stream, w.cfg.Version)
	if err != nil {
		return err
	}
	if stored.isAheadOf(w.index) {
		w.index = stored
	}
	w.loaded = true
	return nil
}

func (w *worker) saveIfDue(ctx context.Context) error {
	if w.cfg.Archive == nil || !w.index.needsCheckpoint(time.Since(w.savedAt)) {
		return nil
	}
	return w.save(ctx, checkpointTimeout)
}

// saveScan lets the next process continue the scan where this process stops.
func (w *worker) saveScan() {
	if !w.loaded || !w.index.scanUnsaved {
		return
	}
	if err := w.save(w.self.WorkContext(), requestTimeout); err != nil {
		w.cfg.Logger.Warn("some deadlines will be evaluated again", "stream", w.cfg.Stream, "err", err)
	}
}

func (w *worker) save(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := saveCheckpoint(ctx, w.cfg.Archive, w.cfg.Stream, w.index); err != nil {
		return fmt.Errorf("cannot store the checkpoint of deadlines: %w", err)
	}
	w.index.unsaved, w.index.scanUnsaved = 0, false
	w.savedAt = time.Now()
	return nil
}

// wakeDue starts wake-ups for the timers that are due, and sets the alarm for the next timer. If the
// slots run out, the next cycle or the end of a wake-up continues.
func (w *worker) wakeDue() {
	now := w.cfg.Now()
	for w.index.isDue(now) {
		if !w.slots.hasRoom(time.Now()) {
			return
		}
		id := w.index.take()
		w.start(id)
	}
	if first, ok := w.index.waiting.Min(); ok {
		w.self.After(time.UnixMilli(first.at).Sub(now), alarm{})
	}
}

func (w *worker) start(id evtlog.ID) {
	u := &wakeUp{index: w.index, id: id, began: time.Now()}
	w.slots.add(u)
	w.self.Go(func(ctx context.Context) error {
		u.woken, u.err = w.wake(ctx, target{id: id}, false)
		w.self.Send(u)
		return nil
	})
}

func (w *worker) finish(u *wakeUp) {
	w.slots.remove(u, time.Now())
	// Stop retrying only after two ErrGap results in a row. The first can be temporary, because Redis may
	// have lost records in the middle of the entity's read.
	hasLastingGap := errors.Is(u.err, evtlog.ErrGap) && errors.Is(u.index.failures[u.id].last, evtlog.ErrGap)
	isDueForRemoval := u.woken.FinishedKey != "" && u.woken.Next <= w.cfg.Now().UnixMilli()
	switch {
	case u.err == nil && isDueForRemoval:
		w.handOver(u)
	case u.err == nil:
		u.index.succeed(u.id, u.woken)
		w.warnIfUnknown(u)
	case hasLastingGap:
		w.cfg.Logger.Warn("timer suspended until the next start, because records of its key are missing", "stream", w.cfg.Stream, "id", u.id)
		u.index.remove(u.id)
		u.index.kept[u.id] = true // a repair may bring the records back
	default:
		u.index.fail(u.id, u.err, w.cfg.Now())
	}
}

// warnIfUnknown logs the first timer that has become due for a key without a deadline.
func (w *worker) warnIfUnknown(u *wakeUp) {
	isUnknown := u.woken.Marked && u.woken.Anchor == u.id && u.woken.Next == 0
	if isUnknown && !w.warnedOfUnknown {
		w.warnedOfUnknown = true
		w.cfg.Logger.Warn("timer kept for another release, because this release finds no deadline", "stream", w.cfg.Stream, "id", u.id)
	}
}

// findProblem counts the timers, and returns the reason why some deadlines are late, if there is one.
func (w *worker) findProblem() error {
	overdue := w.countTimers()
	if w.index.scan.isRunning() {
		return errors.Join(overdue, w.evaluator.scanErr)
	}
	return overdue
}

// countTimers updates the result of [Scheduler.Counts], and returns an error if overdue timers need an
// operator's attention. Late timers are normal for a short time after a restart.
func (w *worker) countTimers() error {
	failing, err := w.index.failing()
	late := w.index.late(w.cfg.Now())
	w.pending.Store(int64(len(w.index.times)))
	w.overdue.Store(int64(failing + late))
	if late == 0 {
		w.lateSince = time.Time{}
	} else if w.lateSince.IsZero() {
		w.lateSince = time.Now()
	}
	switch {
	case failing > 0:
		return fmt.Errorf("deadlines are overdue (%d in all): %w", failing+late, err)
	case late > 0 && time.Since(w.lateSince) >= overdueAfter:
		return fmt.Errorf("deadlines are overdue (%d in all): entities cannot be woken fast enough; check Redis, the archive and MaxActive", late)
	}
	return nil
}
