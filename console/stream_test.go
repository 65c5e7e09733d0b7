package console

import (
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

func TestSamples(t *testing.T) {
	var h samples
	h.add(100, 10)
	h.add(104, 18) // three ticks without a check
	h.add(104, 30) // the same tick again
	h.add(105, 18)
	if first, sums := h.since(0, 1); first != 100 || !slices.Equal(sums, []int64{10, 12, 14, 16, 18, 18}) {
		t.Errorf("the history is %d %v", first, sums)
	}
	if first, sums := h.since(103, 1); first != 104 || !slices.Equal(sums, []int64{18, 18}) {
		t.Errorf("behind tick 103 it is %d %v", first, sums)
	}
	if first, sums := h.since(0, 2); first != 50 || !slices.Equal(sums, []int64{10, 14, 18}) {
		t.Errorf("each second tick it is %d %v", first, sums)
	}
	if _, sums := h.since(105, 1); len(sums) != 0 {
		t.Errorf("behind its end it is %v", sums)
	}
	for ms, want := range map[int64]int64{0: 10, 25_000: 10, 25_125: 11, 25_250: 12, 26_250: 18, 99_999: 18} {
		if got := h.at(time.UnixMilli(ms)); got != want {
			t.Errorf("at %d ms there were %d records, want %d", ms, got, want)
		}
	}
	h.add(106, 3) // the stream was deleted and begun again
	if first, sums := h.since(0, 1); first != 106 || !slices.Equal(sums, []int64{3}) {
		t.Errorf("after a deletion the history is %d %v", first, sums)
	}
}

func TestSamplesIsBounded(t *testing.T) {
	var h samples
	for i := range int64(3 * historyTicks) {
		h.add(1000+i, i)
	}
	if n := len(h.sums); n < historyTicks || n > historyTicks*5/4 {
		t.Errorf("%d sums are kept", n)
	}
	if got := h.sums[len(h.sums)-1]; got != int64(3*historyTicks-1) || h.last() != int64(1000+3*historyTicks-1) {
		t.Errorf("the newest is %d at %d", got, h.last())
	}
	h.add(h.last()+int64(historyTicks)+5, int64(9*historyTicks))
	if len(h.sums) != 1 {
		t.Errorf("after a long sleep %d sums are kept", len(h.sums))
	}
}

func TestADelayedGroupIsBehindFromWhenItsRecordWasDue(t *testing.T) {
	t.Parallel()
	appended := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	oldest, err := evtid.Through(appended)
	if err != nil {
		t.Fatal(err)
	}
	lag := runtime.Lag{Records: 1, Exact: true, Oldest: oldest, Delay: time.Hour, NotDue: 7}
	g := groupOf(lag, localGroupStats{}, false, nil, group{}, 0)
	if g.Oldest != appended.Add(time.Hour).UnixMilli() || g.Lag != 1 || g.NotDue != 7 || g.Delay != 3_600_000 {
		t.Errorf("the group is %+v", g)
	}
}

func TestDelayedConsumerThatSendsOnlyHeartbeatsIsNotDown(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		delay, idle time.Duration
		down        bool
	}{{time.Hour, 6 * time.Second, false}, {time.Hour, time.Minute, true}, {0, 6 * time.Second, true}} {
		others := []consumerStatus{{Name: "m", State: "silent", Reply: c.idle.Milliseconds()}}
		if g := groupOf(runtime.Lag{Exact: true, Delay: c.delay}, localGroupStats{}, false, others, group{}, 0); g.Down != c.down {
			t.Errorf("with %+v the group is %+v", c, g)
		}
	}
}
