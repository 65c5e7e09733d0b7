package operation

import (
	"context"
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestDeadLetterReadRespectsMemoryLimit(t *testing.T) {
	t.Parallel()
	s := evtlogtest.Open(t, evtlogtest.Start(t, runtime.Config{}), runtime.StreamConfig{Name: "q/s"})
	evtlogtest.Consume(t, s.Group("g"), func(context.Context, evtlog.Delivery) error { return evtlog.Dead("no") }, runtime.ConsumerConfig{})
	for range 3 {
		if _, err := s.Append(t.Context(), evtlog.F("text", strings.Repeat("x", 10_000))); err != nil {
			t.Fatal(err)
		}
	}
	wait.For(t, "three letters", func() bool {
		letters, _ := Selection{}.read(t.Context(), s, false, 35_000)
		return len(letters) == 3
	})
	if letters, err := (Selection{}).read(t.Context(), s, false, 25_000); err == nil || letters != nil {
		t.Errorf("above the limit: %d letters, %v", len(letters), err)
	}
	if letters, err := (Selection{Limit: 2}).read(t.Context(), s, false, 25_000); err != nil || len(letters) != 2 {
		t.Errorf("with a Limit: %d letters, %v", len(letters), err)
	}
}

func TestDeadLetterSurvivesJSONRoundTrip(t *testing.T) {
	t.Parallel()
	for _, fields := range [][]evtlog.Field{nil, {evtlog.F("key", "ada"), evtlog.F("data", `{"n":1.50}`), evtlog.F("b", "\xff\x00")}} {
		sent := newDeadLetter(runtime.DeadLetter{Group: "g", Attempts: 2, Fields: fields})
		text, err := json.Marshal(sent)
		if err != nil {
			t.Fatal(err)
		}
		var got DeadLetter
		if err := json.Unmarshal(text, &got); err != nil || !reflect.DeepEqual(got, sent) {
			t.Errorf("%+v became %+v, %v", sent, got, err)
		}
	}
}
