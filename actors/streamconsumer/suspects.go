package streamconsumer

import (
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// A crash uses up an attempt of every entry in work, and nothing says which of them caused it. A
// suspect is an entry whose earlier attempts may have crashed a process. It stops being one when its
// handler returns, with or without an error. These rules keep the member working, and keep a deadly
// entry from taking its neighbours to the dead stream:
//
//  1. The delivery of a suspect is counted when its handler begins, so waiting costs no attempt.
//  2. One suspect runs at a time, beside the other entries. Each one that returns allows one more,
//     up to all workers but one.
//  3. While the member has suspects, a last attempt runs alone: everything before it is
//     acknowledged, and nothing begins until it is acknowledged itself. New entries get a turn
//     between two such attempts.
//  4. A member with one worker reads nothing while a suspect waits, which keeps its order.
//
// A handler that has run for MinIdle counts as hanging, and no rule waits for it.

// suspectQueue has the suspects and the last attempts that wait for their turn. The lock of the
// workers guards it.
type suspectQueue struct {
	waiting  []*delivery
	bytes    int  // of waiting
	returned int  // suspects whose handlers have returned, since the member has had suspects
	alone    bool // a last attempt runs, or is not acknowledged yet
	yielding bool // new entries have had no turn since then
}

func (q *suspectQueue) push(d *delivery) {
	q.waiting = append(q.waiting, d)
	q.bytes += evtlog.Size(d.entry.Fields)
}

func (q *suspectQueue) pop() *delivery {
	d := q.waiting[0]
	q.waiting = q.waiting[1:]
	q.bytes -= evtlog.Size(d.entry.Fields)
	return d
}

func (q *suspectQueue) dropWaiting() { q.waiting, q.bytes = nil, 0 }

// turn is what the suspects need from the loop.
type turn uint8

const (
	turnOthers   turn = iota // nothing: other entries may be read
	turnWait                 // that it reads nothing
	turnSuspects             // that it acknowledges, and calls advanceSuspects
)

// isSuspect reports whether an entry that was delivered so often may have crashed a process.
func (m *member) isSuspect(id evtid.ID, deliveries int) bool {
	return readAlone(deliveries, m.cfg.MaxDeliveries) && m.retries.firstFailed(id).IsZero()
}

// enqueue queues a delivery whose key is free. The caller locks.
func (p *workers) enqueue(d *delivery) {
	if d.suspect || d.uncounted && p.isLast(d) && p.hasSuspects() {
		p.suspects.push(d)
	} else {
		p.ready = append(p.ready, d)
	}
}

func (p *workers) isLast(d *delivery) bool { return d.attempts == p.maxDeliveries }

// hasSuspects reports whether the queue has deliveries, or a suspect runs. The caller locks.
func (p *workers) hasSuspects() bool {
	return len(p.suspects.waiting) > 0 || slices.ContainsFunc(p.busy, func(w *worker) bool { return w.current.suspect })
}

// suspectsTurn applies the rules. A delivery that started before stuckSince hangs. The caller locks.
func (p *workers) suspectsTurn(stuckSince time.Time) turn {
	q := &p.suspects
	if !q.alone && len(q.waiting) == 0 {
		return turnOthers
	}
	running, suspects, lastAttempt := 0, 0, slices.ContainsFunc(p.ended, p.isLast)
	for _, w := range p.busy {
		if d := w.current; !d.started.Before(stuckSince) {
			running++
			lastAttempt = lastAttempt || p.isLast(d)
			if d.suspect {
				suspects++
			}
		}
	}
	quiet := running+len(p.ended) == 0
	free := len(p.ready) == 0 && len(p.busy) < p.size && !p.halted()
	switch {
	case q.alone:
		return turnIf(quiet, turnWait)
	case p.size == 1:
		return turnIf(quiet && free, turnWait)
	case !p.isLast(q.waiting[0]):
		return turnIf(free && !lastAttempt && suspects < min(1+q.returned, p.size-1), turnOthers)
	case q.yielding:
		return turnOthers
	}
	return turnIf(quiet && free, turnWait)
}

func turnIf(ready bool, otherwise turn) turn {
	if ready {
		return turnSuspects
	}
	return otherwise
}

// advanceSuspects ends the solitude of a last attempt, and starts the suspects whose turn it is.
// The caller has sent the acknowledgements of all deliveries that it has collected.
func (p *workers) advanceSuspects(stuckSince time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := &p.suspects
	for p.suspectsTurn(stuckSince) == turnSuspects {
		if q.alone {
			q.alone, q.yielding = false, true
			p.start()
			continue
		}
		d := q.pop()
		q.alone = p.isLast(d)
		p.ready = append(p.ready, d)
		p.startWorker()
	}
}

// othersHadTurn notes that new entries were asked for.
func (p *workers) othersHadTurn() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.suspects.yielding = false
}

// firstSuspect returns a suspect that waits, runs or was not collected, and its earlier deliveries.
// ok is false if the member has no such entry.
func (p *workers) firstSuspect() (id evtid.ID, deliveries int, ok bool) {
	p.each(func(d *delivery) {
		if d.suspect && d.attempts > 1 && (!ok || d.entry.ID.Less(id)) {
			id, deliveries, ok = d.entry.ID, d.attempts-1, true
		}
	})
	return id, deliveries, ok
}

// forgetSuspects lets the next suspects begin one at a time again.
func (p *workers) forgetSuspects() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.suspects.returned = 0
}

// startSuspects is the loop's step for turnSuspects.
func (m *member) startSuspects() error {
	if err := m.conn.flush(); err != nil {
		return err
	}
	m.workers.advanceSuspects(time.Now().Add(-m.cfg.MinIdle))
	return nil
}

// reportSuspects makes the member Degraded from its first suspect until the last one has returned,
// and the pass that found them is over.
func (m *member) reportSuspects(l load) {
	reported := m.health.has(causeSuspects)
	switch {
	case l.hasSuspects && !reported:
		id, deliveries, ok := m.workers.firstSuspect()
		if !ok {
			return
		}
		m.cfg.Logger.Warn("unacknowledged records may have crashed a process; fewer run at a time until their handlers have returned",
			"first", id, "deliveries", deliveries)
		m.health.set(causeSuspects, fmt.Errorf("streamconsumer: group %s runs fewer records at a time, because some may have crashed a process: the first is %s, with %d deliveries and no acknowledgement; this ends by itself, but if the process keeps crashing, check the handler",
			m.cfg.Group, id, deliveries))
	case !l.hasSuspects && reported && !m.scan.due() && !m.paused():
		m.cfg.Logger.Info("the handlers of all suspected records have returned")
		m.workers.forgetSuspects()
		m.health.set(causeSuspects, nil)
	}
}
