package entity

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
)

func TestMeterFindsTheMemoryOfAState(t *testing.T) {
	t.Parallel()
	const size = 100_000
	type node struct {
		next *node
		text string
		at   time.Time
	}
	text := strings.Repeat("x", size)
	cycle := &node{text: text, at: time.Now()}
	cycle.next = cycle
	for name, state := range map[string]any{
		"string in an array": struct{ texts [2]string }{[2]string{text}},
		"spare capacity":     make([]int64, 0, size/8),
		"key of a map":       struct{ m map[string]int }{map[string]int{text: 1}},
		"interfaces":         map[int]any{1: []any{nil, &text}},
		"shared cycle":       []*node{cycle, nil, cycle},
	} {
		var m meter
		m.add(reflect.ValueOf(state))
		if m.bytes < size || m.bytes > size+1000 {
			t.Errorf("%s: %d bytes, want about %d", name, m.bytes, size)
		}
	}
}

func TestEstimateIncludesCachesAndUnmeasuredEvents(t *testing.T) {
	t.Parallel()
	h := &history[[]string, int]{version: version[[]string]{state: new(make([]string, 1000)), count: 1000}}
	measured := h.estimateBytes()
	for range maxUnmeasuredEvents {
		h.size.include(evtlog.Record{Fields: []evtlog.Field{evtlog.F("data", "{}")}})
		isDue := h.size.eventsLeft == 0
		if got := h.estimateBytes(); (got == measured) != isDue {
			t.Fatalf("the estimate is %d for a state of %d bytes (measurement due: %t)", got, measured, isDue)
		}
	}
	h.causes = map[string]*causeCache{"source": {scanned: idRange{IDs: make([]evtlog.ID, scannedCauses)}}}
	if got := h.estimateBytes(); got < measured+8*scannedCauses {
		t.Errorf("%d causes raised the estimate only from %d to %d", scannedCauses, measured, got)
	}
}
