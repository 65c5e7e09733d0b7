package monitor

import (
	"context"
	"testing"

	"github.com/evtlog/evtlog/internal/engine/activity"
)

func TestIdleStreamsAreWokenInTurn(t *testing.T) {
	for streams, checksPerRound := range map[int]int{1: checksPerCycle, 300: checksPerCycle, 1000: 1000 / cyclesPerCheck} {
		var m IdleMonitor
		closed, end := context.WithCancel(t.Context())
		end()
		for range streams {
			m.add(t.Context(), &Monitor{Tracker: &activity.Tracker{}})
			m.add(closed, &Monitor{Tracker: &activity.Tracker{}})
		}
		const rounds = 3
		passes := map[*watchedStream]int{}
		for range checksPerCycle - 1 + rounds*checksPerRound {
			idle, due := m.planCheck()
			if len(idle)+len(due) != streams || len(due) > cyclesPerCheck || m.count() != streams {
				t.Fatalf("of %d streams, %d are checked and %d are due; %d are known", streams, len(idle), len(due), m.count())
			}
			for _, s := range due {
				passes[s]++
			}
		}
		for _, s := range m.streams {
			if passes[s] != rounds {
				t.Fatalf("one of %d streams has had %d passes, want %d", streams, passes[s], rounds)
			}
		}
	}
}
