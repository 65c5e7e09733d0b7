package deadlines

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/tidwall/btree"

	"github.com/evtlog/evtlog"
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
	// unsaved counts the records that were indexed since the last checkpoint.
	unsaved int
	// unmarkedThrough is the ID up to which records may lack a [Mark] because the entities had no Deadline
	// function yet. A new index sets it to the stream's newest ID. It becomes zero at the first mark,
	// which shows that the entities have had a Deadline function since then.
	unmarkedThrough evtlog.ID

	// times maps the ID of every timer to its time. A timer is in taken while its wake-up is running,
	// and otherwise in waiting.
	times   map[evtlog.ID]int64
	waiting *btree.BTreeG[timer]
	taken   map[evtlog.ID]bool

	failures map[evtlog.ID]failure
}

func newIndex() *index {
	return &index{
		times: map[evtlog.ID]int64{}, waiting: btree.NewBTreeGOptions(timer.before, btree.Options{NoLocks: true}),
		taken: map[evtlog.ID]bool{}, failures: map[evtlog.ID]failure{},
	}
}

// set adds or moves a timer, unless its time is zero or its wake-up is running.
func (x *index) set(t timer) {
	if t.at == 0 || x.taken[t.id] {
		return
	}
	x.waiting.Delete(timer{x.times[t.id], t.id})
	x.times[t.id] = t.at
	x.waiting.Set(t)
}

func (x *index) remove(id evtlog.ID) {
	x.waiting.Delete(timer{x.times[id], id})
	delete(x.times, id)
	delete(x.taken, id)
	delete(x.failures, id)
}

// add indexes the next record of the stream.
//
// Two kinds of record can change a deadline without carrying a [Mark]: a record that no entity wrote,
// and an event from before the entities had a Deadline function. Such a record gets a timer that is due
// immediately, so that the entity wakes and reports its real deadline. One such timer per key is enough,
// so the parameter unmarked maps each key to its newest such record in the current read of the log.
func (x *index) add(r evtlog.Record, now time.Time, unmarked map[string]evtlog.ID) {
	x.through = r.ID
	x.unsaved++
	if mark, ok := MarkOf(r); ok {
		x.unmarkedThrough = evtlog.ID{}
		x.remove(unmarked[r.Key()]) // the mark accounts for all earlier records of its key
		x.remove(mark.Replaces)
		x.set(timer{mark.At, r.ID})
		return
	}
	keepsDeadline := writtenByEntity(r) && x.unmarkedThrough.Less(r.ID)
	if keepsDeadline || evtlog.CheckKey(r.Key()) != nil {
		return
	}
	key := strings.Clone(r.Key()) // the original would keep the whole record in memory
	x.remove(unmarked[key])
	unmarked[key] = r.ID
	x.set(timer{now.UnixMilli(), r.ID})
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

// succeed replaces a taken timer with the key's next one.
func (x *index) succeed(id evtlog.ID, next timer) {
	if !x.taken[id] { // a later record has replaced the timer
		return
	}
	x.remove(id)
	x.set(next)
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

// isSettled reports whether no timer is due, being woken or waiting for a retry.
func (x *index) isSettled(now time.Time) bool {
	return !x.isDue(now) && len(x.taken) == 0 && len(x.failures) == 0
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
