package evtid_test

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog/evtid"
)

// hotPaths returns the ID operations that appends and reads perform for every record.
func hotPaths(t testing.TB) map[string]func() {
	var m evtid.Minter
	id := parse(t, "EVT0KHTOWnGLuC")
	buf := make([]byte, 0, 64)
	branded, entry := []byte(id.String()), []byte(id.Entry())
	text, entryText := id.String(), id.Entry()
	return map[string]func(){
		"AppendTo":          func() { id.AppendTo(buf) },
		"AppendEntry":       func() { id.AppendEntry(buf) },
		"AppendEntryOfZero": func() { evtid.ID{}.AppendEntry(buf) },
		"Parse":             func() { check(evtid.Parse(branded)) },
		"ParseString":       func() { check(evtid.Parse(text)) },
		"ParseEntry":        func() { check(evtid.ParseEntry(entry)) },
		"ParseEntryString":  func() { check(evtid.ParseEntry(entryText)) },
		"Mint":              func() { check(m.Mint(time.Now().UnixMilli(), 7)) },
		"MintAndBothForms": func() {
			id, err := m.Mint(time.Now().UnixMilli(), 7)
			check(id, err)
			id.AppendTo(buf)
			id.AppendEntry(buf)
		},
	}
}

func check(_ evtid.ID, err error) {
	if err != nil {
		panic(err)
	}
}

func TestNoAllocations(t *testing.T) {
	for name, f := range hotPaths(t) {
		if n := testing.AllocsPerRun(1000, f); n != 0 {
			t.Errorf("%s allocates %v times", name, n)
		}
	}
}

func Benchmark(b *testing.B) {
	for name, f := range hotPaths(b) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				f()
			}
		})
	}
}
