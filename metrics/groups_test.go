package metrics

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

func TestAGroupIsStuckWhileItsOldestRecordStays(t *testing.T) {
	first, second := evtid.Max.Prev(), evtid.Max
	var last []groupProgress
	for minute, step := range []struct {
		lag  runtime.Lag
		want time.Duration
	}{
		{runtime.Lag{}, 0},
		{runtime.Lag{}, 0},
		{runtime.Lag{Oldest: first}, 0},
		{runtime.Lag{Oldest: first}, time.Minute},
		{runtime.Lag{Oldest: first}, 2 * time.Minute},
		{runtime.Lag{Oldest: second, Behind: time.Hour}, 0}, // it works through old records
		{runtime.Lag{Oldest: second, Paused: true}, 0},
		{runtime.Lag{Oldest: second, Paused: true}, 0},
		{runtime.Lag{Oldest: second}, 0},
		{runtime.Lag{Oldest: second}, time.Minute},
	} {
		last = nextProgress(last, []runtime.Lag{step.lag}, time.Unix(int64(60*minute), 0))
		if got := last[0].stuckFor(); got != step.want {
			t.Errorf("in minute %d it is stuck for %s, want %s", minute, got, step.want)
		}
	}
}
