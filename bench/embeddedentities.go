package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync/atomic"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

// embeddedEntitySizes contains the sizes of the entity workloads that run in a data directory.
type embeddedEntitySizes struct {
	earlierEffects, effects        int
	units, commands                int
	pendingDeadlines, dueDeadlines int
}

func embeddedEntityBenchmarks(n embeddedEntitySizes) []benchmark {
	comparisons := asBenchmarks(
		comparison{
			name: "entity-effects", against: "a new key", unit: "effects/s", target: atLeast(0.8),
			limit: measureEffects(0, n.effects), product: measureEffects(n.earlierEffects, n.effects),
		},
		comparison{
			name: "entity-large-state", against: "a map of 10 structs", unit: "µs", target: atMost(2.5), metric: sample.median,
			limit: measureWorld(10, n.commands), product: measureWorld(n.units, n.commands),
		},
	)
	return append(comparisons, deadlineBenchmark(n.pendingDeadlines, n.dueDeadlines))
}

// inDirectory calls f with a runtime on a new data directory, and with a stream of that runtime.
func (e *env) inDirectory(ctx context.Context, f func(*runtime.Runtime, *runtime.Stream) (sample, error)) (sample, error) {
	dir := e.path(e.uniqueName("data"))
	defer os.RemoveAll(dir)
	rt, err := embedded.Start(ctx, dir, runtime.Config{})
	if err != nil {
		return sample{}, err
	}
	defer e.stop(ctx, rt)
	log, err := rt.Open(ctx, runtime.StreamConfig{Name: streamOf("entities")})
	if err != nil {
		return sample{}, err
	}
	return f(rt, log)
}

// measureEffects measures n calls of DoFor on a key that has already received earlier effects.
func measureEffects(earlier, n int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		earlier, n := e.scale(earlier), e.scale(n)
		return e.inDirectory(ctx, func(rt *runtime.Runtime, log *runtime.Stream) (sample, error) {
			causes, err := appendCauses(ctx, rt, earlier+n)
			if err != nil {
				return sample{}, err
			}
			boards, err := startBoards(ctx, log, 0)
			if err != nil {
				return sample{}, err
			}
			if err := applyEffects(ctx, boards, causes[:earlier]); err != nil {
				return sample{}, err
			}
			return e.measure(n, func() error { return applyEffects(ctx, boards, causes[earlier:]) })
		})
	}
}

// appendCauses appends n records to a separate stream, and returns them as a group would deliver them.
func appendCauses(ctx context.Context, rt *runtime.Runtime, n int) (causes []evtlog.Delivery, err error) {
	source, err := rt.Open(ctx, runtime.StreamConfig{Name: streamOf("causes")})
	if err != nil {
		return nil, err
	}
	if _, err := source.AppendBatch(ctx, slices.Repeat([][]evtlog.Field{smallRecord}, n)...); err != nil {
		return nil, err
	}
	for r, err := range source.Read(ctx, evtlog.Window{}) {
		if err != nil {
			return nil, err
		}
		causes = append(causes, evtlog.Delivery{Record: evtlog.Record{ID: r.ID}, Stream: source.Name()})
	}
	return causes, nil
}

// applyEffects makes a move in match 0 for each cause. Like the workers of a consumer, the callers take
// the causes in order.
func applyEffects(ctx context.Context, boards *entity.Entities[board, any], causes []evtlog.Delivery) error {
	var taken atomic.Int64
	return distribute(len(causes), entityCallers, func(_, _ int) error {
		cause := causes[taken.Add(1)-1]
		result, err := boards.DoFor(ctx, matchKey(0), cause, "move", move)
		if result.Duplicate {
			return fmt.Errorf("the first effect of %s was treated as a duplicate", cause.ID)
		}
		return err
	})
}

type (
	world struct{ Units entity.Map[int, unit] }
	unit  struct {
		Owner        string
		X, Y, Health int
	}
	// marched moves the units whose numbers are below Units, and creates the missing ones.
	marched struct{ Units int }
)

func (w *world) apply(e marched) {
	if w.Units == nil {
		w.Units = entity.Map[int, unit]{}
	}
	for i := range e.Units {
		w.Units[i] = unit{Owner: "ada", X: w.Units[i].X + 1, Health: 100}
	}
}

// measureWorld measures n commands of one caller, each of which moves one of the state's units.
func measureWorld(units, n int) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		return e.inDirectory(ctx, func(_ *runtime.Runtime, log *runtime.Stream) (sample, error) {
			worlds, err := entity.Start(ctx, log, entity.Config[world, marched]{Apply: (*world).apply})
			if err != nil {
				return sample{}, err
			}
			march := func(units int) error {
				_, err := worlds.Do(ctx, matchKey(0), func(world) ([]marched, error) { return []marched{{units}}, nil })
				return err
			}
			if err := march(units); err != nil {
				return sample{}, err
			}
			return e.measureCalls(e.scale(n), 1, func() error { return march(1) })
		})
	}
}
