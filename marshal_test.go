package evtlog_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
)

func recordOf(fields ...evtlog.Field) evtlog.Record { return evtlog.Record{Fields: fields} }

func TestMarshalRoundTrip(t *testing.T) {
	type customer struct {
		ID   uint64   `json:"id"`
		Tags []string `json:"tags"`
	}
	at := time.Date(2026, 12, 17, 1, 2, 3, 4, time.UTC)
	for want, in := range map[string]any{
		`{"C":{"id":18446744073709551615,"tags":null}}`: struct{ C customer }{customer{ID: 1<<64 - 1}},

		`{"N":42}`:                         &struct{ N big.Int }{*big.NewInt(42)},
		`{"N":43}`:                         struct{ N big.Int }{*big.NewInt(43)},
		`{"n":44}`:                         map[string]*big.Int{"n": big.NewInt(44)},
		`"<a&b>�"`:                         "<a&b>\ufffd",
		`"/wA="`:                           []byte{0xff, 0},
		`null`:                             (*customer)(nil),
		`["\ufffd\ud83d",1.0]`:             json.RawMessage(`["\ufffd\ud83d",1.0]`),
		`"2026-12-17T01:02:03.000000004Z"`: struct{ time.Time }{at},
	} {
		data, err := evtlog.Marshal(in)
		if err != nil || !slices.Equal(data, []evtlog.Field{evtlog.F("data", want)}) {
			t.Fatalf("%T: %q, %v; want %s", in, data, err, want)
		}
		out := reflect.New(reflect.TypeOf(in))
		if err := recordOf(evtlog.F("header", "\xff"), data[0]).Unmarshal(out.Interface()); err != nil || !reflect.DeepEqual(in, out.Elem().Interface()) {
			t.Errorf("%s came back as %v, %v", want, out.Elem(), err)
		}
	}
}

// stamped embeds a json.Marshaler and overrides its MarshalJSON.
type stamped struct {
	time.Time
	N int
}

func (s stamped) MarshalJSON() ([]byte, error) { return json.Marshal([]int{s.Year(), s.N}) }

func TestMarshalFollowsJSONTagsAndMethods(t *testing.T) {
	type payment struct {
		*payment
		Card  string `json:"-"`
		Note  string `json:"note,omitempty"`
		Total int    `json:"total"`
	}
	cycle := &payment{Card: "4111\xff", Total: 3}
	cycle.payment = cycle
	for want, in := range map[string]any{`{"total":3}`: cycle, `[1,2]`: stamped{N: 2}, `null`: nil} {
		if data, err := evtlog.Marshal(in); err != nil || data[0].Value != want {
			t.Errorf("%T: %q, %v; want %s", in, data, err, want)
		}
	}
}

func TestMarshalRejectsLossyValues(t *testing.T) {
	type cents struct{ amount int }
	type shadowed struct {
		paid
		Cents int
	}
	type timed struct {
		time.Time
		N int
	}
	for _, c := range []struct {
		in   any
		want string
	}{
		{&timed{N: 1}, "embedded Time"},
		{[]any{timed{N: 1}}, "embedded Time"},
		{map[string]big.Int{"n": *big.NewInt(42)}, "use *big.Int"},
		{struct{ Names []string }{[]string{"Jos\xe9"}}, `"Jos\xe9" is not valid UTF-8`},
		{map[string]int{"\xff": 1}, "not valid UTF-8"},
		{json.RawMessage("\"\xff\""), "not valid UTF-8"},
		{func() {}, "unsupported type"},
		{struct{ Amount cents }{cents{250}}, ".Amount.amount; export"},
		{map[string]any{"a": []cents{{250}}}, "[][].amount; export"},
		{struct{ Err error }{io.EOF}, ".Err.s; export"},
		{shadowed{paid: paid{Cents: 1}}, ".paid.Cents; give each field"},
	} {
		if data, err := evtlog.Marshal(c.in); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%T: %q, %v; want an error with %q", c.in, data, err, c.want)
		}
	}
}

func TestUnmarshalReadsFlatFieldsAsStrings(t *testing.T) {
	var got struct {
		Player string `json:"player"`
		Points int    `json:"points,string"`
	}
	err := recordOf(evtlog.F("player", "ada"), evtlog.F("points", "83"), evtlog.F("player", "bob")).Unmarshal(&got)
	if err != nil || got.Player != "ada" || got.Points != 83 {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestUnmarshalRejectsInvalidRecords(t *testing.T) {
	type meta struct{ Trace string }
	for field, want := range map[evtlog.Field]string{
		evtlog.F("Trace", "t"):       "embedded pointer to unexported struct",
		evtlog.F("data", "plain"):    "invalid character",
		evtlog.F("data", "\"\xff\""): `field "data" is not valid UTF-8`,
		evtlog.F("name", "Jos\xe9"):  `field "name" is not valid UTF-8`,
	} {
		if err := recordOf(field).Unmarshal(&struct{ *meta }{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v; want an error with %q", field, err, want)
		}
	}
}

func TestTypedDeadLettersOnlyWhatDoesNotDecode(t *testing.T) {
	var got []int
	handler := evtlog.Typed(func(_ context.Context, _ evtlog.Delivery, event struct{ N int }) error {
		got = append(got, event.N)
		return io.EOF
	})
	for i, data := range []string{`{"N":1}`, `{}`, `{"N":"one"}`, `{`} {
		err := handler(t.Context(), evtlog.Delivery{Record: recordOf(evtlog.F("data", data))})
		var dead *evtlog.DeadError
		if decodes := i < 2; errors.As(err, &dead) == decodes || errors.Is(err, io.EOF) != decodes {
			t.Errorf("%s: %v", data, err)
		}
	}
	if fmt.Sprint(got) != "[1 0]" {
		t.Errorf("the function got %v", got)
	}
}

// decodes reports whether a typed handler gets the record. If not, it must be dead-lettered.
func decodes[T any](t *testing.T, fields ...evtlog.Field) bool {
	t.Helper()
	handler := evtlog.Typed(func(context.Context, evtlog.Delivery, T) error { return nil })
	err := handler(t.Context(), evtlog.Delivery{Record: recordOf(fields...)})
	if _, dead := errors.AsType[*evtlog.DeadError](err); err != nil && !dead {
		t.Errorf("%q: %v; want a dead letter", fields, err)
	}
	return err == nil
}

// anyObject has a custom unmarshaler, which exempts it from the check for matching fields.
type anyObject struct{ size int }

func (o *anyObject) UnmarshalJSON(text []byte) error {
	o.size = len(text)
	return nil
}

func TestTypedDeadLettersARecordWhoseEventWouldBeLost(t *testing.T) {
	type count struct {
		N int `json:"n,string"`
	}
	payload := evtlog.F("payload", `{"n":9}`)
	for name, c := range map[string]struct{ got, want bool }{
		"no field fits":            {decodes[count](t, payload, evtlog.F("key", "ada")), false},
		"no field fits a pointer":  {decodes[*count](t, payload), false},
		"no fields":                {decodes[count](t), false},
		"two events":               {decodes[int](t, evtlog.F("data", "1"), evtlog.F("data", "2")), false},
		"a field fits":             {decodes[count](t, payload, evtlog.F("N", "0")), true},
		"an embedded member fits":  {decodes[struct{ count }](t, evtlog.F("n", "9")), true},
		"a map":                    {decodes[map[string]string](t, payload), true},
		"a method decodes":         {decodes[*anyObject](t, payload), true},
		"another event":            {decodes[struct{ Cents int }](t, evtlog.F("data", `{"Why":"fraud"}`)), false},
		"another event, a pointer": {decodes[*struct{ Cents int }](t, evtlog.F("data", `{"Why":"fraud"}`)), false},
		"a zero member fits":       {decodes[struct{ Cents int }](t, evtlog.F("data", `{"cents":0,"Why":"gift"}`)), true},
		"a named type":             {decodes[struct{ Cents int }](t, evtlog.F("type", "refunded"), evtlog.F("data", `{"Cents":5}`)), false},
		"a flat field named type":  {decodes[struct{ Type string }](t, evtlog.F("type", "paid")), true},
		"nothing is wanted":        {decodes[struct{}](t, payload), true},
	} {
		if c.got != c.want {
			t.Errorf("%s: handled is %t, want %t", name, c.got, c.want)
		}
	}
}

func ExampleMarshal() {
	type Paid struct {
		Customer string  `json:"customer"`
		Total    float64 `json:"total"`
	}
	record, err := evtlog.Marshal(Paid{Customer: "ada", Total: 12.5})
	fmt.Println(record, err) // stream.Append(ctx, record...)

	var paid Paid
	err = evtlog.Record{Fields: record}.Unmarshal(&paid)
	fmt.Println(paid.Customer, paid.Total, err)
	// Output:
	// [{data {"customer":"ada","total":12.5}}] <nil>
	// ada 12.5 <nil>
}

func ExampleTyped() {
	type Paid struct {
		Customer string `json:"customer"`
	}
	mail := evtlog.Typed(func(_ context.Context, _ evtlog.Delivery, paid Paid) error {
		fmt.Println("mail for", paid.Customer)
		return nil
	})

	for _, event := range []string{`{"customer":"ada"}`, `{"customer":7}`} {
		record := evtlog.Record{Fields: []evtlog.Field{evtlog.F("data", event)}}
		var dead *evtlog.DeadError
		if errors.As(mail(context.Background(), evtlog.Delivery{Record: record}), &dead) {
			fmt.Println("dead letter:", event)
		}
	}
	// Output:
	// mail for ada
	// dead letter: {"customer":7}
}

type (
	placed   struct{ Items []string }
	paid     struct{ Cents int }
	refunded struct{ Cents int }
)

var orderEvents = evtlog.Types[any]{"placed": placed{Items: []string{"of the sample"}}, "paid": paid{}, "refunded": &refunded{Cents: 7}}

func TestTypesPreservePointerAndValueTypes(t *testing.T) {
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

func TestTypesMarshalRejectsEventsThatCannotRoundTrip(t *testing.T) {
	for _, c := range []struct {
		types evtlog.Types[any]
		event any
		want  string
	}{
		{orderEvents, "text", "unknown event type"},
		{orderEvents, &paid{}, "T and *T are different types"},
		{orderEvents, refunded{}, "T and *T are different types"},
		{orderEvents, nil, "the event is nil"},
		{orderEvents, (*refunded)(nil), "the event is nil"},
		{orderEvents, placed{Items: []string{"\xff"}}, "not valid UTF-8"},
		{nil, paid{}, "unknown event type"},
		{evtlog.Types[any]{"": paid{}}, paid{}, "must be non-empty"},
		{evtlog.Types[any]{"paid": paid{}, "charged": paid{}}, paid{}, `several names ["charged" "paid"]`},
	} {
		if fields, err := c.types.Marshal(c.event); fields != nil || err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%#v: %q, %v; want an error with %q", c.event, fields, err, c.want)
		}
	}
}

func TestTypesHandlerSkipsOnlyIgnoredTypes(t *testing.T) {
	cents := evtlog.F("data", `{"Cents":5}`)
	handler := orderEvents.Handler(func(context.Context, evtlog.Delivery, any) error { return io.EOF }, "shipped")
	for _, c := range []struct {
		want   string
		fields []evtlog.Field
	}{
		{"handled", []evtlog.Field{evtlog.F("type", "paid"), cents}},
		{"skipped", []evtlog.Field{evtlog.F("type", "shipped"), cents}},
		{"skipped", []evtlog.Field{evtlog.F("type", "shipped"), evtlog.F("data", "{")}},
		{"retried", []evtlog.Field{evtlog.F("type", "gifted"), cents}},
		{"retried", []evtlog.Field{evtlog.F("type", "shipped.v2"), cents}},
		{"retried", []evtlog.Field{evtlog.F("type", "paid"), evtlog.F("data", `{"Cents":5,"Fee":1}`)}},
		{"dead", []evtlog.Field{evtlog.F("type", "paid"), evtlog.F("data", "{")}},
		{"dead", []evtlog.Field{cents}},
		{"dead", []evtlog.Field{evtlog.F("type", ""), cents}},
		{"dead", []evtlog.Field{evtlog.F("type", "paid")}},
		{"dead", []evtlog.Field{evtlog.F("type", "paid"), evtlog.F("data", `{"Cents":"five"}`)}},
		{"dead", []evtlog.Field{evtlog.F("type", "refunded"), evtlog.F("data", "null")}},
	} {
		err := handler(t.Context(), evtlog.Delivery{Record: recordOf(c.fields...)})
		_, dead := errors.AsType[*evtlog.DeadError](err)
		handled := errors.Is(err, io.EOF)
		if is := map[string]bool{"handled": handled, "retried": err != nil && !dead && !handled, "skipped": err == nil, "dead": dead}; !is[c.want] {
			t.Errorf("%q: %v; want it %s", c.fields, err, c.want)
		}
	}
}

func TestTypesHandlerPanicsOnInvalidTypes(t *testing.T) {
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

	// This handler knows one of the types, and ignores the other.
	book := evtlog.Types[Paid]{"paid": {}}.Handler(func(_ context.Context, _ evtlog.Delivery, paid Paid) error {
		fmt.Println("booked", paid.Cents)
		return nil
	}, "placed")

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
