package deadlines

import (
	"context"
	"errors"
	"time"

	"github.com/tidwall/btree"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

const (
	// overdueAfter is how late a timer must be to count as overdue.
	overdueAfter = 5 * time.Second
	// maxRetryDelay limits the backoff of a timer whose entity keeps failing.
	maxRetryDelay = 30 * time.Second
	// persistentFailures is the number of failures in a row from which a timer counts as overdue.
	persistentFailures = 3
)

// timer schedules the wake-up of an entity. The time is in Unix milliseconds, and the ID names a record
// whose key identifies the entity.
type timer struct {
	at int64
	id evtlog.ID
}

func (t timer) before(other timer) bool {
	return t.at < other.at || t.at == other.at && t.id.Less(other.id)
}

// failure describes the failed wake-ups of one timer.
type failure struct {
	count int
	last  error
}

// isPersistent distinguishes a broken or hanging entity from a brief overload or outage.
func (f failure) isPersistent() bool {
	return f.count >= persistentFailures || errors.Is(f.last, context.DeadlineExceeded)
}

// index contains the timers of a stream. It performs no I/O.
type index struct {
	// through is the ID up to which the stream's records are indexed.
	through evtlog.ID
	// unsaved counts the records and evaluations that a restart would repeat, because they are newer than
	// the last checkpoint. scanUnsaved is true if the scan has advanced since that checkpoint.
	unsaved     int
	scanUnsaved bool

	// version identifies the code whose deadlines the index contains, once its evaluations are complete.
	version string
	// adopted is false while a new index, or the checkpoint of another version, catches up with the log.
	// The records of other versions then set needsScan, instead of filling the backlog.
	adopted, needsScan bool
	scan               scan
	backlog            backlog
	// kept contains the timers for which this code had nothing to fire, and the keys that it cannot read.
	// Other code may know better, so whoever loads the checkpoint evaluates them once.
	kept map[evtlog.ID]bool

	// times maps the ID of every timer to its time. A timer is in taken while its wake-up is running,
	// and otherwise in waiting. A taken timer is also in offered if its key's deadline was reported meanwhile.
	times   map[evtlog.ID]int64
	waiting *btree.BTreeG[timer]
	taken   map[evtlog.ID]bool
	offered map[evtlog.ID]int64

	failures map[evtlog.ID]failure
}

func newIndex(version string) *index {
	return &index{
		version: version, kept: map[evtlog.ID]bool{}, offered: map[evtlog.ID]int64{},
		times: map[evtlog.ID]int64{}, waiting: btree.NewBTreeGOptions(timer.before, btree.Options{NoLocks: true}),
		taken: map[evtlog.ID]bool{}, failures: map[evtlog.ID]failure{},
	}
}

// offer adds a timer or makes it earlier, unless its time is zero. It never postpones a timer, because
// the report may be outdated, or come from code that does not know the timer.
func (x *index) offer(t timer) {
	switch {
	case x.taken[t.id]:
		if IsEarlier(t.at, x.offered[t.id]) {
			x.offered[t.id] = t.at
		}
	case IsEarlier(t.at, x.times[t.id]):
		x.set(t)
	}
}

// set adds or moves a timer that is not taken.
func (x *index) set(t timer) {
	x.waiting.Delete(timer{x.times[t.id], t.id})
	x.times[t.id] = t.at
	x.waiting.Set(t)
}

func (x *index) remove(id evtlog.ID) {
	x.waiting.Delete(timer{x.times[id], id})
	delete(x.times, id)
	delete(x.taken, id)
	delete(x.offered, id)
	delete(x.kept, id)
	delete(x.failures, id)
}

// add indexes the next record of the stream. If the index's version wrote the record, its [Mark] or
// the lack of one tells the key's deadline. After any other record, the key must be evaluated.
func (x *index) add(r evtlog.Record) {
	x.through = r.ID
	x.unsaved++
	if mark, ok := MarkOf(r); ok {
		x.remove(mark.Replaces)
		x.offer(timer{mark.At, r.ID})
	}
	if writtenBy(r, x.version) || evtlog.CheckKey(r.Key()) != nil {
		return
	}
	if x.adopted {
		x.backlog.add(target{id: r.ID, key: r.Key()})
	} else {
		x.needsScan = true
	}
}

// isDue reports whether a waiting timer is due.
func (x *index) isDue(now time.Time) bool {
	first, ok := x.waiting.Min()
	return ok && first.at <= now.UnixMilli()
}

// take begins the wake-up of the earliest waiting timer. The timer stays in the index, and thus in
// checkpoints, until it is removed.
func (x *index) take() evtlog.ID {
	first, _ := x.waiting.PopMin()
	x.taken[first.id] = true
	return first.id
}

// succeed replaces a taken timer with the key's next one. If the key has no later mark, the timer has not
// fired, and is kept for other code.
func (x *index) succeed(id evtlog.ID, woken entitylog.Woken) {
	if !x.taken[id] { // a later record has replaced the timer
		return
	}
	offered := x.offered[id]
	x.remove(id)
	if woken.Anchor == id {
		x.kept[id] = true
	}
	x.offer(timer{offered, id})
	x.offer(timer{woken.Next, woken.Anchor})
}

// fail schedules the retry of a taken timer.
func (x *index) fail(id evtlog.ID, err error, now time.Time) {
	if !x.taken[id] {
		return
	}
	count := x.failures[id].count
	x.failures[id] = failure{count + 1, err}
	delete(x.taken, id)
	delay := supervise.Backoff{Max: maxRetryDelay}.Delay(count, 1)
	x.set(timer{now.Add(delay).UnixMilli(), id})
}

// isSettled reports whether no timer is due, being woken or waiting for a retry, and no key awaits its evaluation.
func (x *index) isSettled(now time.Time) bool {
	return !x.isDue(now) && len(x.taken) == 0 && len(x.failures) == 0 && !x.isEvaluating()
}

// failing counts the timers that fail persistently, and returns the error of the oldest.
func (x *index) failing() (n int, err error) {
	var oldest evtlog.ID
	for id, f := range x.failures {
		if !f.isPersistent() {
			continue
		}
		n++
		if oldest.IsZero() || id.Less(oldest) {
			oldest = id
		}
	}
	return n, x.failures[oldest].last
}

// late counts the timers that were due at least overdueAfter ago, except those that fail persistently.
func (x *index) late(now time.Time) (n int) {
	limit := now.Add(-overdueAfter).UnixMilli()
	count := func(t timer) (isLate bool) {
		if t.at <= limit && !x.failures[t.id].isPersistent() {
			n++
		}
		return t.at <= limit
	}
	x.waiting.Scan(count)
	for id := range x.taken {
		count(timer{x.times[id], id})
	}
	return n
}
