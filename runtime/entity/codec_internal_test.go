package entity

import (
	"encoding/json"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
)

func TestRoundTripNamesTheLostField(t *testing.T) {
	t.Parallel()
	type (
		money   struct{ cents int }
		net     struct{ Total int }
		gross   struct{ Total int }
		stamped struct {
			time.Time
			cents int
		}
		event struct {
			net
			gross
			Price    *money
			List     []money `json:",omitempty"`
			ByName   map[string]money
			ByTime   map[time.Time]int
			Any      any
			Stringer fmt.Stringer
			Stamped  stamped
			At       time.Time
			Big      *big.Int
			Raw      json.RawMessage
			Bytes    []byte
			Cache    int `json:"-"`
			secret   []byte
		}
	)
	now := time.Now()
	for _, c := range []struct {
		event event
		want  string
	}{
		{event{}, "<nil>"},
		{event{List: []money{}, Any: 1.5, Bytes: []byte{0xff}, Cache: 1}, "<nil>"},
		{event{At: now, ByTime: map[time.Time]int{now: 1}, Stamped: stamped{Time: now}}, "<nil>"},
		{event{Big: big.NewInt(1), Raw: json.RawMessage(`{ "a": 1 }`)}, "<nil>"},
		{event{secret: []byte{1}}, "event.secret;"},
		{event{Price: &money{1}}, "event.Price.cents;"},
		{event{List: []money{{}, {1}}}, "event.List[].cents;"},
		{event{ByName: map[string]money{"a": {1}}}, "event.ByName[].cents;"},
		{event{Any: 1}, "event.Any;"},
		{event{gross: gross{1}}, "event.gross.Total;"},
		{event{Stamped: stamped{now, 1}}, "encoded as its embedded Time"},
		{event{Stringer: time.Second}, "cannot be decoded"},
	} {
		fields, err := evtlog.Marshal(c.event)
		if err == nil {
			_, err = new(Config[int, event]).roundTrip(c.event, fields)
		}
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: the error is %v, want %q", fields, err, c.want)
		}
	}
}

func TestStoredEventsAreDecodedStrictly(t *testing.T) {
	t.Parallel()
	type order struct {
		Item  string
		Lines []struct{ Cents int }
	}
	cfg := Config[int, any]{Types: evtlog.Types[any]{"order": order{}}}
	data := func(text string) evtlog.Field { return evtlog.F("data", text) }
	for want, fields := range map[string][]evtlog.Field{
		"{tea []} <nil>":         {data(` {"Item":"tea"}` + "\n"), evtlog.F("trace", "1")},
		"{flat []} <nil>":        {evtlog.F("Item", "flat")},
		`unknown field "Name"`:   {data(`{"Item":"tea","Name":"tea"}`)},
		`unknown field "Amount"`: {data(`{"Lines":[{"Amount":1}]}`)},
		"of type string":         {data(`{"Item":1}`)},
		"the event is null":      {data("null")},
		"text follows":           {data("{}}")},
		"duplicate field":        {data("{}"), data("{}")},
		"not valid UTF-8":        {data("{\"Item\":\"\xff\"}")},
	} {
		event, err := cfg.unmarshal(evtlog.Record{Fields: append(fields, evtlog.F("type", "order"))})
		if got := fmt.Sprint(event, err); !strings.Contains(got, want) {
			t.Errorf("%q gives %s, want %s", fields, got, want)
		}
	}
}
