package removal

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
)

type idleScheduler struct{ Scheduler }

func (idleScheduler) Release(_, _ []evtlog.ID) {}

func TestAnInterruptedRemovalKeepsItsProgress(t *testing.T) {
	var newest evtlog.ID
	r := New(Config{Logger: slog.New(slog.DiscardHandler), Remove: func(_ context.Context, last map[string]evtlog.ID) ([]string, error) {
		if _, found := last[newest.String()]; found {
			return nil, context.Canceled
		}
		return slices.Collect(maps.Keys(last)), nil
	}})
	r.scheduler = idleScheduler{}
	for range maxBatch + 1 {
		newest = newest.Next()
		r.Add(newest.String(), newest, newest)
	}
	if err := r.remove(t.Context(), r.dueThrough(newest)); !errors.Is(err, context.Canceled) {
		t.Errorf("the error is %v, want that of the last batch", err)
	}
	if left := r.dueThrough(newest); len(left) != 1 {
		t.Errorf("%d candidates are left, want only the newest", len(left))
	}
}
