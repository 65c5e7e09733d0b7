package console

import (
	"slices"
	"time"
)

// tick is the time between two samples of a stream that has viewers.
const tick = 250 * time.Millisecond

// kept is how many ticks a history holds: a little more than the list of streams on
// the page, 15 minutes.
const kept = int(16 * time.Minute / tick)

// samples is how many records a stream had been given in all, at each tick. Ticks
// are counted from 1970, so that a page that is open can use the history of a restarted
// program. The zero history is empty.
type samples struct {
	first int64 // the tick of sums[0]
	sums  []int64
}

// tickOf returns the newest tick that is not after t.
func tickOf(t time.Time) int64 { return t.UnixMilli() / tick.Milliseconds() }

// add notes the sum at a tick. Ticks since the last check get what lies on a straight
// line between the two. A sum that is lower than before belongs to another stream of
// the same name, and the history begins again.
func (h *samples) add(at, sum int64) {
	last := h.last()
	switch {
	case len(h.sums) == 0 || sum < h.sums[len(h.sums)-1] || at-last > int64(kept):
		h.first, h.sums = at, append(h.sums[:0], sum)
		return
	case at <= last:
		return
	}
	before := h.sums[len(h.sums)-1]
	for i := last + 1; i <= at; i++ {
		h.sums = append(h.sums, before+(sum-before)*(i-last)/(at-last))
	}
	if extra := len(h.sums) - kept; extra > kept/4 {
		h.first += int64(extra)
		h.sums = slices.Delete(h.sums, 0, extra)
	}
}

// last returns the newest tick.
func (h *samples) last() int64 { return h.first + int64(len(h.sums)) - 1 }

// since returns the sums at every n-th tick above after, and the number of the first
// of them in units of n ticks.
func (h *samples) since(after, n int64) (first int64, sums []int64) {
	first, sums = (max(h.first, after+1)+n-1)/n, []int64{}
	for t := first * n; t <= h.last(); t += n {
		sums = append(sums, h.sums[t-h.first])
	}
	return first, sums
}

// at returns the sum at a moment. Before the history begins it is the first sum.
func (h *samples) at(t time.Time) int64 {
	if len(h.sums) == 0 {
		return 0
	}
	i := min(max(tickOf(t)-h.first, 0), int64(len(h.sums)-1))
	next := min(i+1, int64(len(h.sums)-1))
	part := t.UnixMilli() - (h.first+i)*tick.Milliseconds()
	return h.sums[i] + (h.sums[next]-h.sums[i])*min(max(part, 0), tick.Milliseconds())/tick.Milliseconds()
}
