package evtid_test

import (
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog/evtid"
)

func ExampleParse() {
	id, err := evtid.Parse("EVT0KHTOWnGLuC")
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(id.Time().Format(time.RFC3339Nano), "node", id.Node(), "sequence", id.Seq())
	fmt.Println(id.Entry())

	_, err = evtid.Parse("JOB0KHTOWnGLuC")
	fmt.Println(errors.Is(err, evtid.ErrWrongKind), err)
	// Output:
	// 2026-01-27T15:11:37.641Z node 0 sequence 0
	// 1769526697641-0
	// true wrong kind of ID "JOB0KHTOWnGLuC": must begin with EVT
}

func ExampleParseEntry() {
	id, _ := evtid.ParseEntry("1769526697641-0")
	fmt.Println(id)

	_, err := evtid.ParseEntry("7-1") // an entry ID that another Redis client chose
	fmt.Println(errors.Is(err, evtid.ErrOverflow), err)
	// Output:
	// EVT0KHTOWnGLuC
	// true ID out of range "7-1": this Redis entry ID has no equivalent evtlog ID
}

func ExampleMinter() {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()
	const node = 7 // the writer's number

	// Another writer, whose clock is 2 ms ahead, has appended to the stream.
	top, _ := evtid.Make(now+2, 9, 0)
	var m evtid.Minter
	m.Advance(top)
	for range 2 {
		id, _ := m.Mint(now, node)
		fmt.Println(id.Entry(), top.Less(id))
		top = id
	}
	// Output:
	// 1767225600003-28672 true
	// 1767225600003-28673 true
}

func ExampleBefore() {
	from := time.Date(2025, 6, 11, 14, 30, 0, 0, time.UTC)
	to := time.Date(2025, 6, 11, 14, 32, 0, 0, time.UTC)
	after, _ := evtid.Before(from)
	last, _ := evtid.Through(to)
	fmt.Println("ids after", after, "up to", last)
	// Output: ids after EVT0E7gWWmS7Rv up to EVT0E7gfOB4NJv
}
