package evtlog_test

import (
	"errors"
	"fmt"
	"log"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
)

type (
	ChargedV1 struct{ Euros int }
	Charged   struct{ Cents int }
)

func (e ChargedV1) Upcast() any { return Charged{Cents: 100 * e.Euros} }

// An earlier release stored amounts in euros. The old type stays registered, and converts itself.
func ExampleTypes_upcast() {
	events := evtlog.Types[any]{"charged": ChargedV1{}, "charged.v2": Charged{}}

	stored := evtlog.Record{Fields: []evtlog.Field{evtlog.F("type", "charged"), evtlog.F("data", `{"Euros":3}`)}}
	event, err := events.Unmarshal(stored)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%+v\n", event)
	// Output: {Cents:300}
}

// upcastsTo is an old event that converts itself to the zero T.
type upcastsTo[T any] struct{}

func (upcastsTo[T]) Upcast() any { return *new(T) }

type embedsOld struct{ upcastsTo[embedsOld] }

func TestUpcastMustEndAtARegisteredType(t *testing.T) {
	for _, c := range []struct {
		old  any
		want string
	}{
		{upcastsTo[ChargedV1]{}, "evtlog_test.Charged <nil>"},
		{upcastsTo[paid]{}, "nil or not registered"},
		{upcastsTo[any]{}, "nil or not registered"},
		{upcastsTo[*refunded]{}, "nil or not registered"},
		{embedsOld{}, "part of a cycle"},
	} {
		types := evtlog.Types[any]{"old": c.old, "charged": ChargedV1{}, "charged.v2": Charged{}, "refunded": &refunded{}}
		event, err := types.Unmarshal(recordOf(evtlog.F("type", "old"), evtlog.F("data", "{}")))
		if got := fmt.Sprintf("%T %v", event, err); !strings.Contains(got, c.want) {
			t.Errorf("%T gives %s, want %s", c.old, got, c.want)
		}
		if errors.Is(err, evtlog.ErrUnknownType) {
			t.Errorf("a caller would skip the record: %v", err)
		}
	}
}

type (
	wrongResult   struct{}
	wrongReceiver struct{}
)

func (wrongResult) Upcast() Charged { return Charged{} }
func (*wrongReceiver) Upcast() any  { return Charged{} }

func TestCheckRejectsAnUpcastThatIsNeverCalled(t *testing.T) {
	for old, valid := range map[any]bool{wrongResult{}: false, wrongReceiver{}: false, &wrongReceiver{}: true, &ChargedV1{}: true} {
		err := evtlog.Types[any]{"charged": old, "charged.v2": Charged{}}.Check()
		if (err == nil) != valid {
			t.Errorf("%T: the error is %v", old, err)
		}
	}
}
