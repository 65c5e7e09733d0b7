package publisher_test

import (
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// An append allocates nothing of its own, because its batch is used again.
func TestAppendAllocations(t *testing.T) {
	b := running(t, redistest.Start(t), publisher.Config{})
	fields, ctx := benchFields(), t.Context()
	got := testing.AllocsPerRun(500, func() {
		if _, err := b.Append(ctx, fields[0], fields[1], fields[2]); err != nil {
			t.Error(err)
		}
	})
	if got > 3 {
		t.Errorf("%v allocations per append, want at most 3", got)
	}
}

// An AppendBatch uses the storage of an earlier one again. With the race detector,
// sync.Pool forgets every fourth.
func TestAppendBatchAllocations(t *testing.T) {
	p := running(t, redistest.Start(t), publisher.Config{})
	records := make([][]evtlog.Field, 256)
	for i := range records {
		records[i] = benchFields()
	}
	got := testing.AllocsPerRun(100, func() {
		if _, err := p.AppendBatch(t.Context(), records...); err != nil {
			t.Error(err)
		}
	})
	if got > 4 {
		t.Errorf("%v allocations per batch, want at most 4", got)
	}
}
