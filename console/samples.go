package console

import (
	"slices"
	"time"
)

// tick is the time between two samples of a stream that has viewers.
const tick = 250 * time.Millisecond

// historyTicks is the number of samples to keep. It slightly exceeds the 15 minutes that the stream
// overview shows.
const historyTicks = int(16 * time.Minute / tick)

// samples stores the cumulative number of records appended to a stream at each tick. Ticks are
// numbered from the Unix epoch, so that an open page stays aligned when the server restarts. The
// zero value is empty.
type samples struct {
	first int64 // the tick of sums[0]
	sums  []int64
}

// tickOf returns the newest tick that is not after t.
func tickOf(t time.Time) int64 { return t.UnixMilli() / tick.Milliseconds() }

// add records the total at a tick, and interpolates any skipped ticks. A decrease means that the
// stream was recreated, and resets the history.
func (h *samples) add(at, sum int64) {
	last := h.last()
	switch {
	case len(h.sums) == 0 || sum < h.sums[len(h.sums)-1] || at-last > int64(historyTicks):
		h.first, h.sums = at, append(h.sums[:0], sum)
		return
	case at <= last:
		return
	}
	before := h.sums[len(h.sums)-1]
	for i := last + 1; i <= at; i++ {
		h.sums = append(h.sums, before+(sum-before)*(i-last)/(at-last))
	}
	if extra := len(h.sums) - historyTicks; extra > historyTicks/4 {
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
