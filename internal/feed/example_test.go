package feed_test

import (
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/feed"
)

func ExampleAppendTo() {
	id, _ := evtid.Parse("EVT0KHTOWnGLuC")
	prev, _ := evtid.Parse("EVT0KHTOWnGLuB")
	a := evtlog.Announcement{Event: "scored", Job: "JOB0KHTOWnGLuC", ID: id, Prev: prev, Extra: []evtlog.Field{evtlog.F("pct", "83")}}
	fmt.Printf("%s\n", feed.AppendTo(nil, a))
	// Output: {"event":"scored","job":"JOB0KHTOWnGLuC","evt":"EVT0KHTOWnGLuC","prev":"EVT0KHTOWnGLuB","pct":"83"}
}

func ExampleDecode() {
	a, err := feed.Decode([]byte(`{"event":"scored","job":"JOB0KHTOWnGLuC","evt":"EVT0KHTOWnGLuC","prev":"EVT0KHTOWnGLuB","pct":"83"}`))
	if err != nil {
		fmt.Println(err)
		return
	}
	seen, _ := evtid.Parse("EVT0KHTOWnGLuA")
	if seen.Less(a.Prev) {
		fmt.Printf("missed something between %s and %s\n", seen, a.ID)
	}
	fmt.Println(a.Event, a.Job, a.Extra)

	_, err = feed.Decode([]byte(`{"event":"progress","job":"JOB0KHTOWnGLuC","progress":50}`))
	fmt.Println(err)
	// Output:
	// missed something between EVT0KHTOWnGLuA and EVT0KHTOWnGLuC
	// scored JOB0KHTOWnGLuC [{pct 83}]
	// feed: payload is not an announcement: byte 54: expected '"' but found "5"; read the Payload of this error in another way
}
