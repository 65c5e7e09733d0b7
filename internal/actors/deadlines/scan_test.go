package deadlines

import (
	"context"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func TestAScanReachesEveryKeyDespiteFrequentDeployments(t *testing.T) {
	a, ids := archivetest.NewMemory(), map[string]evtlog.ID{}
	var records []evtlog.Record
	for i, key := range []string{"1", "2", "3", "4", "5"} {
		records = append(records, record(i+1, key))
		ids[key] = id(i + 1)
	}
	if _, err := a.Append(t.Context(), "q/s", evtlog.ID{}, records); err != nil {
		t.Fatal(err)
	}
	var visited string
	s := &Scheduler{cfg: Config{Stream: "q/s", Archive: a, Wake: func(_ context.Context, key string, _ bool) (entitylog.Woken, error) {
		visited += key
		return entitylog.Woken{Next: 100, Anchor: ids[key], Last: ids[key]}, nil
	}}}
	x := newIndex("a")
	x.through = id(5)
	for _, process := range []struct{ version, want string }{
		{"b", "12"}, {"c", "34"}, {"b", "51"}, {"b", "23"}, {"b", "45"}, {"b", ""}, {"a", "12"},
	} {
		x, visited = reload(t, x, process.version), ""
		for x.scan.isRunning() && len(visited) < 2 { // each process stops after two keys
			x.applyEvaluation(new(s.advanceScan(t.Context(), x.scan, x.through)), time.Now())
		}
		if visited != process.want {
			t.Fatalf("version %s evaluates the keys %q, want %q", process.version, visited, process.want)
		}
	}
	if len(x.times) != len(ids) {
		t.Errorf("%d keys have %d timers", len(ids), len(x.times))
	}
}
