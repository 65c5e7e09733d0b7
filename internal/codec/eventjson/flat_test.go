package eventjson

import (
	"encoding/json"
	"math"
	"reflect"
	"testing"
	"time"
)

type seat int

type seated struct {
	Player string `json:"player_name,omitempty"`
	Seat   seat
	Chips  uint64 `json:",string"`
	Ready  bool
}

type withDefault struct{ N int }

func (w *withDefault) UnmarshalJSON([]byte) error {
	w.N = 7
	return nil
}

type withOmitted struct {
	N int `json:"-"`
}

func TestFlatCopyEqualsTheDecodedEvent(t *testing.T) {
	for _, event := range []seated{{}, {Player: "<\u2028\x00é>", Seat: -1, Chips: math.MaxUint64, Ready: true}} {
		data, err := Encode(event)
		if err != nil {
			t.Fatal(err)
		}
		var decoded seated
		if err := Decode(data, &decoded); err != nil {
			t.Fatal(err)
		}
		if copied, ok := CopyFlat(reflect.ValueOf(event)); !ok || copied.Interface() != decoded {
			t.Errorf("CopyFlat(%+v) = %+v, %t; want %+v", event, copied, ok, decoded)
		}
	}
}

func TestTypesThatJSONMayChangeAreNotFlat(t *testing.T) {
	for _, event := range []any{
		&seated{}, withDefault{}, withOmitted{}, struct{ seated }{}, struct{ note string }{},
		struct{ N json.Number }{}, struct{ At time.Time }{}, struct{ V any }{}, struct{ L []int }{},
	} {
		if _, ok := CopyFlat(reflect.ValueOf(event)); ok {
			t.Errorf("%T is flat", event)
		}
	}
}

func TestDecodeIsUnaffectedByEarlierCalls(t *testing.T) {
	for _, earlier := range []string{`1`, `1 2`, `{"a":`, `"text"`, `1}`, ``} {
		var n int
		_ = Decode(earlier, &n)
		if err := Decode(`42`, &n); err != nil {
			t.Fatalf("after %q: %v", earlier, err)
		}
		if n != 42 {
			t.Errorf("after %q: decoded %d, want 42", earlier, n)
		}
	}
}
