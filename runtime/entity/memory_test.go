package entity_test

import (
	"strconv"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

func TestStreamsShareOneMemoryBudget(t *testing.T) {
	t.Parallel()
	type canvas struct{ Layers [][]byte }
	const layerBytes = 200_000
	small := oneProcess(t, config{})
	runtime.Unstable{}.EntityParts(small.stream).Memory.Limit = 5.5 * layerBytes
	start := func(name evtlog.StreamName) (_ *runtime.Stream, addLayer func(key, bytes int) canvas) {
		stream, err := small.rt.Open(t.Context(), runtime.StreamConfig{Name: name})
		check(t, err)
		canvases, err := entity.Start(t.Context(), stream, entity.Config[canvas, int]{
			Apply: func(c *canvas, bytes int) { c.Layers = append(c.Layers, make([]byte, bytes)) },
		})
		check(t, err)
		return stream, func(key, bytes int) canvas {
			result, err := canvases.Do(t.Context(), strconv.Itoa(key), func(canvas) ([]int, error) { return []int{bytes}, nil })
			check(t, err)
			return result.State()
		}
	}
	wantActive := func(stream *runtime.Stream, want int) {
		t.Helper()
		if stats, _ := stream.Admin().Entities(); stats.Active != want {
			t.Errorf("%s has %d active entities, want %d", stream.Name(), stats.Active, want)
		}
	}
	first, addToFirst := start("art/first")
	second, addToSecond := start("art/second")
	small.do("ada", deposit(1))
	for key := range 8 {
		addToFirst(key, layerBytes)
	}
	wantActive(first, 5)

	// An entity that grows takes memory from the largest stream, even if that stream receives no calls.
	addToSecond(0, layerBytes)
	addToSecond(0, layerBytes)
	wantActive(first, 3)
	wantActive(small.stream, 1)

	// An evicted entity is rebuilt, and may even exceed the whole budget.
	if c := addToFirst(0, 9*layerBytes); len(c.Layers) != 2 {
		t.Errorf("the rebuilt entity has %d layers, want 2", len(c.Layers))
	}
	wantActive(first, 1)
	wantActive(second, 0)

	check(t, first.Close(t.Context()))
	for key := range 8 {
		addToSecond(key, layerBytes)
	}
	wantActive(second, 5)
}
