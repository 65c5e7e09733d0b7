package streamconsumer

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/supervise"
)

func TestBatchesAreLargeAndBlameOneRecord(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.appendKeys(3000, 500)
	last, handled, batches, panicked := map[string]evtid.ID{}, 0, 0, false // no lock: one batch runs at a time
	m := w.start("", evtlog.Batched(func(ctx context.Context, batch []evtlog.Delivery) error {
		if slices.ContainsFunc(batch, func(d evtlog.Delivery) bool { return d.ID == ids[2950] }) {
			return evtlog.Dead("one is bad")
		}
		if len(batch) > 1 && !panicked {
			panicked = true
			panic("once")
		}
		for _, d := range batch {
			if !last[d.Key()].Less(d.ID) {
				t.Errorf("%s is out of order", d.ID)
			}
			last[d.Key()] = d.ID
		}
		if handled += len(batch); batch[0].Attempts > 1 {
			return nil
		}
		batches++
		return supervise.Wait(ctx, 5*time.Millisecond)
	}), ordered(200))
	w.settle()
	m.halt()
	w.wantOneLetter(ids[2950])
	if t.Logf("%d records in %d batches", handled, batches); handled != 2999 || batches > 300 {
		t.Fail()
	}
}
