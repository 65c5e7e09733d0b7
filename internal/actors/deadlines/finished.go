package deadlines

import (
	"context"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/actors/removal"
)

// A finished key has a timer for the end of KeepFinished. When that timer is due, the scheduler hands the key to
// package removal. The timer is then kept, so that whoever loads a checkpoint finds the key again.

// FinishedField is an empty field in the last record of an append that makes an entity finished. Unlike a
// [Mark], the field replaces no timer, because another release may have set a deadline for the key.
const FinishedField = "finished"

// released is the message of [Scheduler.Release].
type released struct {
	removed, skipped []evtlog.ID
	at               time.Time
}

// scheduleRemoval adds the timer of a record that finishes its key. The records of other versions need none,
// because their keys are evaluated.
func (w *worker) scheduleRemoval(r evtlog.Record) {
	if w.cfg.Remover == nil {
		return
	}
	if _, finishes := r.Get(FinishedField); finishes && writtenBy(r, w.cfg.Version) {
		w.index.offer(timer{Millis(r.ID.Time().Add(w.cfg.KeepFinished)), r.ID})
	}
}

// handOver ends the wake-up of a key that is due for removal.
func (w *worker) handOver(u *wakeUp) {
	woken := u.woken
	woken.Next = 0
	u.index.succeed(u.id, woken)
	u.index.kept[woken.Anchor] = true
	w.cfg.Remover.Add(woken.FinishedKey, woken.Last, woken.Anchor)
}

// takeBack forgets the removed keys, and asks the others for their state before the remover's next attempt.
func (w *worker) takeBack(r released) {
	for _, id := range r.removed {
		w.index.remove(id)
	}
	retryAt := Millis(r.at.Add(removal.Interval / 2))
	for _, id := range r.skipped {
		w.index.offer(timer{retryAt, id})
	}
	w.runCycle() // sets the alarm of a sleeping scheduler
}

// Release implements [removal.Scheduler].
func (s *Scheduler) Release(removed, skipped []evtlog.ID) {
	s.component.Send(released{removed, skipped, s.cfg.Now()})
}

// KeyOf implements [removal.Scheduler].
func (s *Scheduler) KeyOf(ctx context.Context, id evtlog.ID) (string, error) {
	return s.keyOf(ctx, target{id: id})
}
