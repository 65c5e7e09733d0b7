package evtlog_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
)

type (
	placed   struct{ Items []string }
	paid     struct{ Cents int }
	refunded struct{ Cents int }
)

var orderEvents = evtlog.Types[any]{"placed": placed{Items: []string{"of the sample"}}, "paid": paid{}, "refunded": &refunded{Cents: 7}}

func TestTypesReturnAnEventInTheFormOfTheMap(t *testing.T) {
	for _, event := range []any{placed{}, paid{Cents: 5}, &refunded{Cents: 5}, &refunded{}} {
		fields, err := orderEvents.Marshal(event)
		if err != nil {
			t.Fatal(err)
		}
		got, err := orderEvents.Unmarshal(recordOf(fields...))
		if err != nil || !reflect.DeepEqual(got, event) {
			t.Errorf("%#v came back as %#v, %v", event, got, err)
		}
	}
	if sample := orderEvents["refunded"]; !reflect.DeepEqual(sample, &refunded{Cents: 7}) {
		t.Errorf("the sample was changed to %v", sample)
	}
}

func TestTypesDoNotMarshalAnEventThatWouldNotComeBack(t *testing.T) {
	for _, c := range []struct {
		types evtlog.Types[any]
		event any
		want  string
	}{
		{orderEvents, "text", "unknown event type"},
		{orderEvents, &paid{}, "a pointer and its value are two types"},
		{orderEvents, refunded{}, "a pointer and its value are two types"},
		{orderEvents, nil, "the event is nil"},
		{orderEvents, (*refunded)(nil), "the event is nil"},
		{orderEvents, placed{Items: []string{"\xff"}}, "not UTF-8"},
		{nil, paid{}, "unknown event type"},
		{evtlog.Types[any]{"": paid{}}, paid{}, "the name is empty"},
		{evtlog.Types[any]{"paid": paid{}, "charged": paid{}}, paid{}, `has the names ["charged" "paid"]`},
	} {
		if fields, err := c.types.Marshal(c.event); fields != nil || err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%#v: %q, %v; want an error with %q", c.event, fields, err, c.want)
		}
	}
}

func TestTypesHandlerSkipsOnlyRecordsThatNameAnotherType(t *testing.T) {
	cents := evtlog.F("data", `{"Cents":5}`)
	handler := orderEvents.Handler(func(context.Context, evtlog.Delivery, any) error { return io.EOF })
	for _, c := range []struct {
		want   string
		fields []evtlog.Field
	}{
		{"handled", []evtlog.Field{evtlog.F("type", "paid"), cents}},
		{"skipped", []evtlog.Field{evtlog.F("type", "shipped"), cents}},
		{"skipped", []evtlog.Field{evtlog.F("type", "shipped"), evtlog.F("data", "{")}},
		{"dead", []evtlog.Field{cents}},
		{"dead", []evtlog.Field{evtlog.F("type", ""), cents}},
		{"dead", []evtlog.Field{evtlog.F("type", "paid")}},
		{"dead", []evtlog.Field{evtlog.F("type", "paid"), evtlog.F("data", `{"Cents":"five"}`)}},
		{"dead", []evtlog.Field{evtlog.F("type", "refunded"), evtlog.F("data", "null")}},
	} {
		err := handler(t.Context(), evtlog.Delivery{Record: recordOf(c.fields...)})
		_, dead := errors.AsType[*evtlog.DeadError](err)
		if is := map[string]bool{"handled": errors.Is(err, io.EOF), "skipped": err == nil, "dead": dead}; !is[c.want] {
			t.Errorf("%q: %v; want it %s", c.fields, err, c.want)
		}
	}
}

func TestTypesThatFailTheirCheckMakeNoHandler(t *testing.T) {
	for _, types := range []evtlog.Types[any]{nil, {}, {"": paid{}}, {"\xff": paid{}}, {"paid": nil}, {"paid": paid{}, "charged": paid{}}} {
		if _, rejected := errors.AsType[*evtlog.ConfigError](types.Check()); !rejected {
			t.Errorf("Check accepts %v", types)
		}
		func() {
			defer func() { _ = recover() }()
			types.Handler(nil)
			t.Errorf("Handler accepts %v", types)
		}()
	}
}

func ExampleTypes() {
	type Placed struct{ Item string }
	type Paid struct{ Cents int }
	events := evtlog.Types[any]{"placed": Placed{}, "paid": Paid{}}

	// This handler knows one of the types, and skips the others.
	book := evtlog.Types[Paid]{"paid": {}}.Handler(func(_ context.Context, _ evtlog.Delivery, paid Paid) error {
		fmt.Println("booked", paid.Cents)
		return nil
	})

	for _, event := range []any{Placed{Item: "tea"}, Paid{Cents: 450}} {
		fields, err := events.Marshal(event) // give fields to Append
		fmt.Println(fields, err)
		_ = book(context.Background(), evtlog.Delivery{Record: evtlog.Record{Fields: fields}})
	}
	// Output:
	// [{type placed} {data {"Item":"tea"}}] <nil>
	// [{type paid} {data {"Cents":450}}] <nil>
	// booked 450
}
