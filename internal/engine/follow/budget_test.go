package follow

import (
	"strconv"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/staleness"
)

func TestFollowedStreamsShareOneBudget(t *testing.T) {
	t.Parallel()
	var budget bufferBudget
	records := recordsOf(6, 9, strings.Repeat("x", 500_000))
	streams := make([]*buffer, 200)
	for i := range streams {
		streams[i] = newBuffer(&budget)
		streams[i].reset(nthID(5))
		streams[i].add(records, staleness.Token{})
	}
	total := 0
	for _, s := range streams {
		total += s.bytes
	}
	if total > budgetBytes || len(streams[199].records) != len(records) {
		t.Errorf("%d bytes are buffered, and the newest stream has %d records", total, len(streams[199].records))
	}
	if streams[0].viewAfter(nthID(8)).covered {
		t.Error("a follower would skip an evicted record")
	}
	if !streams[0].viewAfter(nthID(9)).covered {
		t.Error("a follower that is up to date has to read the log")
	}
}

func TestFollowedKeysShareTheBudgetAndReturnIt(t *testing.T) {
	t.Parallel()
	var budget bufferBudget
	s := newBuffer(&budget)
	s.reset(nthID(5))
	value := evtlog.F("v", strings.Repeat("x", 100_000))
	var leaves []func()
	for n := range uint64(1000) {
		key := strconv.FormatUint(n, 10)
		_, leave := s.joinKey(key)
		leaves = append(leaves, leave)
		s.add([]evtlog.Record{{ID: nthID(6 + n), Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, key), value}}}, staleness.Token{})
	}
	total := s.bytes
	for _, child := range s.keys {
		total += child.bytes
	}
	if total > budgetBytes {
		t.Errorf("%d bytes are buffered, want at most %d", total, budgetBytes)
	}
	for _, leave := range leaves {
		leave()
	}
	s.reset(nthID(2000))
	if budget.bytes != 0 || budget.order.Len() != 0 {
		t.Errorf("%d buffers still use %d bytes of the budget", budget.order.Len(), budget.bytes)
	}
}
