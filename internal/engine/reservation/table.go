package reservation

import (
	"maps"
	"time"

	"github.com/evtlog/evtlog/evtid"
)

// length is the span of timestamps that a reservation covers. A publisher writes to the archive once
// for each such span, and the number of a crashed publisher is unavailable for up to as long.
const length = 10 * time.Minute

// Range contains the IDs that have the writer number Number and a timestamp from First to Last, in
// Unix milliseconds.
type Range struct {
	Number      int
	First, Last int64
}

// table maps each writer number to its newest reservation.
type table map[int]entry

type entry struct {
	// Owner is the random token of a [Reserver]. It also makes the writes of two Reservers differ, so that
	// the archive does not accept one as a retry of the other.
	Owner string `json:"owner"`
	First int64  `json:"first"`
	Last  int64  `json:"last"`
}

// prune removes the reservations that end before a timestamp. No range may begin before that timestamp
// afterwards.
func (t table) prune(before int64) {
	maps.DeleteFunc(t, func(_ int, e entry) bool { return e.Last < before })
}

// reserve adds or extends a reservation, and returns false if the range is not free.
func (t table) reserve(owner string, r Range) bool {
	held := t[r.Number]
	switch {
	case r.Number == 0: // Redis generates such IDs for the XADD * of other clients
		return false
	case held.Last < r.First:
		t[r.Number] = entry{Owner: owner, First: r.First, Last: r.Last}
	case held.Owner == owner && held.First <= r.First:
		t[r.Number] = entry{Owner: owner, First: held.First, Last: max(held.Last, r.Last)}
	default:
		return false
	}
	return true
}

// release gives up the owner's timestamps after that of lastUsed, and reports whether t has changed. A
// reservation keeps its first millisecond, because its end must stay above the earlier reservations
// that it has replaced.
func (t table) release(owner string, lastUsed evtid.ID) (changed bool) {
	for number, e := range t {
		last := max(e.First, lastUsed.UnixMilli())
		if e.Owner == owner && last < e.Last {
			e.Last = last
			t[number] = e
			changed = true
		}
	}
	return changed
}
