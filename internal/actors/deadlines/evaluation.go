package deadlines

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
)

// evaluationTime is the part of each cycleInterval in which evaluations may begin. They run one at a time,
// so that commands keep most of the processor and of the archive's capacity.
const evaluationTime = cycleInterval / 4

// evaluation is one attempt to learn the deadline of a key from the backlog or from the scan. It is sent
// to the actor when it has ended.
type evaluation struct {
	// index is the index that asked for the evaluation, which may have been replaced since.
	index *index
	// id is a record of the key, or zero if the scan found no key with records.
	id    evtlog.ID
	woken entitylog.Woken
	err   error

	// scan is the scan's progress afterwards, or nil for a key from the backlog.
	scan *scan
	// scanErr means that the scan could not advance.
	scanErr error
}

// evaluator is the worker's state between evaluations.
type evaluator struct {
	running bool
	// until is the time after which no further evaluation begins.
	until time.Time
	// scannedLast makes the scan and the backlog take turns.
	scannedLast bool
	// scanErr is the error of the scan's latest step.
	scanErr error
}

// evaluateForAWhile lets evaluations run for evaluationTime.
func (w *worker) evaluateForAWhile() {
	w.evaluator.until = time.Now().Add(evaluationTime)
	w.evaluateNext()
}

func (w *worker) evaluateNext() {
	x, state := w.index, &w.evaluator
	w.evaluating.Store(x.isEvaluating())
	if state.running || !x.adopted || !x.isEvaluating() || time.Now().After(state.until) {
		return
	}
	state.running = true
	state.scannedLast = x.scan.isRunning() && (x.backlog.isEmpty() || !state.scannedLast)
	var evaluate func(context.Context) evaluation
	if state.scannedLast {
		from, through := x.scan, x.through
		evaluate = func(ctx context.Context) evaluation { return w.advanceScan(ctx, from, through) }
	} else {
		next := x.backlog.begin()
		evaluate = func(ctx context.Context) evaluation {
			woken, err := w.wake(ctx, next, true)
			return evaluation{id: next.id, woken: woken, err: err}
		}
	}
	w.self.Go(func(ctx context.Context) error {
		e := evaluate(ctx)
		e.index = x
		w.self.Send(&e)
		return nil
	})
}

// advanceScan evaluates the next key of a scan, or lists further keys. The archive contains all records
// up to through.
func (s *Scheduler) advanceScan(ctx context.Context, from scan, through evtlog.ID) evaluation {
	if len(from.page) == 0 {
		listed, err := s.listKeys(ctx, from)
		return evaluation{scan: &listed, scanErr: err}
	}
	key := from.page[0]
	var e evaluation
	e.woken, e.err = s.wake(ctx, target{key: key}, true)
	e.id = e.woken.Last
	if e.err != nil { // the index needs an ID to return to the key, while the scan continues
		e.id, e.scanErr = s.firstRecord(ctx, key, through)
	}
	e.scan = &scan{rounds: from.rounds, after: target{id: cmp.Or(e.id, from.after.id), key: key}, page: from.page[1:]}
	return e
}

func (w *worker) finishEvaluation(e *evaluation) {
	w.evaluator.running = false
	if e.scanErr != nil { // the next cycle tries again
		w.evaluator.scanErr = fmt.Errorf("cannot evaluate the deadlines of existing keys: %w", e.scanErr)
		return
	}
	e.index.applyEvaluation(e, w.cfg.Now())
	if !e.id.IsZero() {
		w.evaluated.Add(1)
	}
	if e.scan != nil {
		w.evaluator.scanErr = nil
		if !e.scan.isRunning() {
			w.cfg.Logger.Info("deadlines of existing keys evaluated", "stream", w.cfg.Stream, "version", w.cfg.Version)
		}
	}
	if e.err == nil || e.woken.Unreadable { // otherwise an outage would turn keys into failing timers at full speed
		w.evaluateNext()
	}
}

// applyEvaluation records the outcome of an evaluation.
func (x *index) applyEvaluation(e *evaluation, now time.Time) {
	if e.scan == nil {
		x.backlog.end()
		x.unsaved++
	} else {
		x.scan = *e.scan
		x.scanUnsaved = true
	}
	switch {
	case e.id.IsZero():
	case e.woken.Unreadable:
		x.kept[e.id] = true
	case e.err != nil: // a timer is retried with backoff, and reported if it keeps failing
		x.offer(timer{now.UnixMilli(), e.id})
	default:
		if e.id != e.woken.Anchor {
			delete(x.kept, e.id)
		}
		x.offer(timer{e.woken.Next, e.woken.Anchor})
	}
}

// isEvaluating reports whether some keys have yet to be evaluated.
func (x *index) isEvaluating() bool { return x.scan.isRunning() || !x.backlog.isEmpty() }

// adopt is called when the index has caught up with the log. If other code has contributed to the index
// or to the records so far, adopt starts a scan and returns true.
func (x *index) adopt() (scans bool) {
	scans = x.needsScan
	x.adopted, x.needsScan = true, false
	if scans {
		x.scan = x.scan.restarted()
	}
	return scans
}
