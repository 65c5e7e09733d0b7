package streamconsumer

import (
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// A crash uses up an attempt of every record that was being handled, and does not reveal which
// record caused it. A suspect is a record whose earlier attempts may have crashed a process. It is
// cleared as soon as its handler returns, even with an error. The following rules isolate a poison
// record, so that only that record is dead-lettered:
//
//  1. A suspect's attempt is counted when its handler starts, so waiting costs no attempt.
//  2. At first, only one suspect runs at a time, alongside other records. Each cleared suspect
//     raises that limit by one, up to all workers but one.
//  3. While there are suspects, a last attempt runs alone, after all earlier results are
//     acknowledged. New records get a turn between two such attempts.
//  4. A member with one worker reads nothing while a suspect is waiting, to preserve its order.
//
// No rule waits for a handler that has been running for longer than MinIdle.

// suspectQueue holds the suspects and last attempts that are waiting for their turn.
type suspectQueue struct {
	waiting  []*delivery
	bytes    int  // of waiting
	running  int  // suspects that have started and not ended
	returned int  // suspects that were cleared
	alone    bool // a last attempt runs, or is not acknowledged yet
	yielding bool // new records have had no turn since then
}

func (q *suspectQueue) push(d *delivery) {
	q.waiting = append(q.waiting, d)
	q.bytes += evtlog.Size(d.record.Fields)
}

func (q *suspectQueue) pop() *delivery {
	d := q.waiting[0]
	q.waiting = q.waiting[1:]
	q.bytes -= evtlog.Size(d.record.Fields)
	return d
}

func (q *suspectQueue) dropWaiting() { q.waiting, q.bytes = nil, 0 }

// suspectsNeed tells the loop what the rules for suspects require next.
type suspectsNeed uint8

const (
	needNothing suspectsNeed = iota // other records may be read
	needQuiet                       // the loop reads nothing
	needStart                       // the loop acknowledges, and calls advanceSuspects
)

// isSuspect reports whether a record that was delivered so often may have crashed a process.
func (m *member) isSuspect(id evtid.ID, deliveries int) bool {
	return readAlone(deliveries, m.cfg.MaxDeliveries) && m.retries.firstFailed(id).IsZero()
}

// needOfSuspects applies the rules above. It ignores deliveries that started before stuckSince. The
// caller must hold p.mu.
func (p *workers) needOfSuspects(stuckSince time.Time) suspectsNeed {
	q := &p.queue.suspects
	if !q.alone && len(q.waiting) == 0 {
		return needNothing
	}
	running, suspects := 0, 0
	lastAttempt := slices.ContainsFunc(p.ended, p.queue.isLastAttempt)
	for _, w := range p.busy {
		if d := w.current; !d.started.Before(stuckSince) {
			running++
			lastAttempt = lastAttempt || p.queue.isLastAttempt(d)
			if d.suspect {
				suspects++
			}
		}
	}
	quiet := running+len(p.ended) == 0
	free := len(p.queue.ready) == 0 && len(p.busy) < p.size && !p.halted()
	switch {
	case q.alone:
		return startIf(quiet, needQuiet)
	case p.size == 1:
		return startIf(quiet && free, needQuiet)
	case !p.queue.isLastAttempt(q.waiting[0]):
		return startIf(free && !lastAttempt && suspects < min(1+q.returned, p.size-1), needNothing)
	case q.yielding:
		return needNothing
	}
	return startIf(quiet && free, needQuiet)
}

func startIf(ready bool, otherwise suspectsNeed) suspectsNeed {
	if ready {
		return needStart
	}
	return otherwise
}

// advanceSuspects lets other deliveries begin after a last attempt, and starts the suspects whose turn it is.
// The caller has sent the acknowledgements of all deliveries that it has collected.
func (p *workers) advanceSuspects(stuckSince time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := &p.queue.suspects
	for p.needOfSuspects(stuckSince) == needStart {
		if q.alone {
			q.alone, q.yielding = false, true
			p.start()
			continue
		}
		d := q.pop()
		q.alone = p.queue.isLastAttempt(d)
		p.queue.ready = append(p.queue.ready, d)
		p.startWorker()
	}
}

// othersHadTurn notes that new records were asked for.
func (p *workers) othersHadTurn() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queue.suspects.yielding = false
}

// firstSuspect returns a suspect that waits, runs or was not collected, and its earlier deliveries.
// ok is false if the member has no such record.
func (p *workers) firstSuspect() (id evtid.ID, deliveries int, ok bool) {
	p.each(func(d *delivery) {
		if d.suspect && d.attempts > 1 && (!ok || d.record.ID.Less(id)) {
			id, deliveries, ok = d.record.ID, d.attempts-1, true
		}
	})
	return id, deliveries, ok
}

// forgetSuspects lets the next suspects begin one at a time again.
func (p *workers) forgetSuspects() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queue.suspects.returned = 0
}

// startSuspects is the loop's step for needStart.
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
		m.cfg.Logger.Warn("records may have crashed a process, reducing concurrency",
			"first", id, "deliveries", deliveries)
		m.health.set(causeSuspects, fmt.Errorf("group %s has temporarily reduced its concurrency, because records may have crashed a process (the first is %s, with %d deliveries and no acknowledgement); check the handler if the process keeps crashing",
			m.cfg.Group, id, deliveries))
	case !l.hasSuspects && reported && !m.scan.due() && !m.paused():
		m.cfg.Logger.Info("suspected records handled, restoring concurrency")
		m.workers.forgetSuspects()
		m.health.set(causeSuspects, nil)
	}
}
