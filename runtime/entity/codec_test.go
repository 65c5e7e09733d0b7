package entity_test

import (
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// startAlone starts entities of any type on a new stream of a new runtime.
func startAlone[S, E any](t *testing.T, cfg entity.Config[S, E]) (*entity.Entities[S, E], *runtime.Stream) {
	t.Helper()
	stream := evtlogtest.Open(t, evtlogtest.Start(t, runtime.Config{}), runtime.StreamConfig{Name: streamName})
	entities, err := entity.Start(t.Context(), stream, cfg)
	check(t, err)
	return entities, stream
}

func wantErrorContaining(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Fatalf("the error is %v, want %q", err, want)
	}
}

type (
	tippedV1 struct{ Amount int }
	tipped   struct{ Cents int }
)

func (e tippedV1) Upcast() any { return tipped{Cents: e.Amount} }

// startTips starts entities on a stream in which an earlier release has stored a tip of 100 for ada.
func startTips(t *testing.T, types evtlog.Types[any]) (*entity.Entities[int, any], *entity.View[int], *runtime.Stream) {
	t.Helper()
	add := func(sum *int, e any) { *sum += e.(tipped).Cents }
	tips, stream := startAlone(t, entity.Config[int, any]{Apply: add, Types: types})
	_, err := stream.Key("ada").Append(runtime.ForceAppend(t.Context()), evtlog.F("type", "tipped"), evtlog.F("data", `{"Amount":100}`))
	check(t, err)
	return tips, entity.NewView(tips, func(sum *int, _ string, e any) { add(sum, e) }), stream
}

func TestRenamedFieldIsAnError(t *testing.T) {
	t.Parallel()
	tips, total, _ := startTips(t, evtlog.Types[any]{"tipped": tipped{}})
	for range 2 {
		_, _, err := tips.State(t.Context(), "ada")
		wantErrorContaining(t, err, `unknown field "Amount"`)
		err = total.Read(t.Context(), func(sum int) { t.Errorf("the view shows %d", sum) })
		wantErrorContaining(t, err, `unknown field "Amount"`)
	}
}

// During a rolling deployment, a release that reads both types still writes the old type.
func TestOldEventsAreStoredUnchangedAndAppliedUpcast(t *testing.T) {
	t.Parallel()
	tips, total, stream := startTips(t, evtlog.Types[any]{"tipped": tippedV1{}, "tipped.v2": tipped{}})
	result, err := tips.Do(t.Context(), "ada", func(int) ([]any, error) { return []any{tippedV1{Amount: 5}}, nil })
	check(t, err)
	if sum := result.State(); sum != 105 {
		t.Errorf("the state is %d", sum)
	}
	wantView(t, total, 105)
	for r, err := range stream.Read(t.Context(), evtlog.Window{}) {
		check(t, err)
		if r.Type() != "tipped" {
			t.Errorf("the log contains %v", r)
		}
	}
	_, err = entity.Start(t.Context(), stream, entity.Config[int, tippedV1]{Apply: func(*int, tippedV1) {}})
	wantErrorContaining(t, err, "has an Upcast method")
}

func TestEventThatDoesNotSurviveEncodingIsRejected(t *testing.T) {
	t.Parallel()
	type money struct{ cents int }
	type sold struct {
		Price money
		fee   int
	}
	sales, stream := startAlone(t, entity.Config[int, sold]{Apply: func(*int, sold) {}})
	for field, lossy := range map[string]sold{"sold.fee": {fee: 250}, "sold.Price.cents": {Price: money{250}}} {
		_, err := sales.Do(t.Context(), "ada", func(int) ([]sold, error) { return []sold{{}, lossy}, nil })
		wantErrorContaining(t, err, field)
	}
	for r, err := range stream.Read(t.Context(), evtlog.Window{}) {
		t.Errorf("the log contains %v, %v", r, err)
	}
}
