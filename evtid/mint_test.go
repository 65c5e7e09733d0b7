package evtid_test

import (
	"errors"
	"math"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/evtlog/evtlog/evtid"
)

// noon is an arbitrary clock reading, in Unix milliseconds.
var noon = time.Date(2025, 6, 11, 12, 0, 0, 0, time.UTC).UnixMilli()

func mint(t testing.TB, m *evtid.Minter, now int64, node int) evtid.ID {
	t.Helper()
	id, err := m.Mint(now, node)
	return must(t, id, err)
}

func TestMintEncodesTimeAndNode(t *testing.T) {
	var m evtid.Minter
	for seq := range 3 {
		id := mint(t, &m, noon, 7)
		if id.UnixMilli() != noon || id.Node() != 7 || id.Seq() != seq {
			t.Errorf("got %d, node %d, sequence %d", id.UnixMilli(), id.Node(), id.Seq())
		}
	}
}

func TestBurstCarriesIntoTheNextMillisecond(t *testing.T) {
	const burst = 100_000
	var m evtid.Minter
	last := evtid.ID{}
	for i := range burst {
		same := m.NextIsConsecutive(noon, evtid.MaxNode)
		id := mint(t, &m, noon, evtid.MaxNode)
		if !last.Less(id) || id.Node() != evtid.MaxNode {
			t.Fatalf("%s after %s", id, last)
		}
		if want := i%(evtid.MaxSeq+1) != 0; same != want {
			t.Fatalf("id %d is consecutive: %v, want %v", i, same, want)
		}
		last = id
	}
	if want := noon + (burst-1)/(evtid.MaxSeq+1); last.UnixMilli() != want {
		t.Errorf("the burst ends at %d, want %d: sequence numbers were left out", last.UnixMilli(), want)
	}
}

func TestMintContinuesDirectlyAfterAdvance(t *testing.T) {
	const node = 5
	for _, tt := range []struct {
		name            string
		topNode, topSeq int
		later           int64 // milliseconds between the top and the next id
		wantSeq         int
	}{
		{name: "a lower number: the same millisecond", topNode: node - 1, topSeq: 17},
		{name: "a higher number: the next millisecond", topNode: node + 1, later: 1},
		{name: "its own number: the next sequence", topNode: node, topSeq: 17, wantSeq: 18},
		{name: "its own number, the millisecond is full", topNode: node, topSeq: evtid.MaxSeq, later: 1},
	} {
		top, err := evtid.Make(noon, tt.topNode, tt.topSeq)
		must(t, top, err)
		var m evtid.Minter
		m.Advance(top)
		m.Advance(top.Prev())
		m.Advance(evtid.ID{})
		if id := mint(t, &m, noon-5_000, node); id.UnixMilli() != noon+tt.later || id.Seq() != tt.wantSeq || id.Node() != node {
			t.Errorf("%s: after %s comes %s", tt.name, top.Entry(), id.Entry())
		}
	}
}

// The test interleaves clock jumps, IDs from other writers, changes of the node number and calls to
// Mint at random.
func TestMintReturnsSmallestUsableID(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var m evtid.Minter
		var high evtid.ID
		now, node := noon, 5
		t.Repeat(map[string]func(*rapid.T){
			"step": func(t *rapid.T) { now += rapid.Int64Range(-50, 50).Draw(t, "by") },
			"node": func(t *rapid.T) { node = rapid.IntRange(0, 9).Draw(t, "node") },
			"advance": func(t *rapid.T) {
				top, err := evtid.Make(now+rapid.Int64Range(-50, 50).Draw(t, "ahead"), rapid.IntRange(0, 9).Draw(t, "top node"), rapid.IntRange(0, evtid.MaxSeq).Draw(t, "top seq"))
				if err != nil {
					t.Fatal(err)
				}
				m.Advance(top)
				high = evtid.Later(high, top)
			},
			"mint": func(t *rapid.T) {
				id, err := m.Mint(now, node)
				if err != nil {
					t.Fatal(err)
				}
				if !high.Less(id) || id.UnixMilli() < now || id.Node() != node {
					t.Fatalf("minted %s above %s at %d", id.Entry(), high.Entry(), now)
				}
				// The node's next smaller ID must be unusable, because it is either not above high
				// or in the past.
				before := id.Prev()
				if id.Seq() == 0 {
					before, _ = evtid.Make(id.UnixMilli()-1, node, evtid.MaxSeq)
				}
				if high.Less(before) && before.UnixMilli() >= now {
					t.Fatalf("minted %s above %s at %d: %s was free", id.Entry(), high.Entry(), now, before.Entry())
				}
				high = id
			},
		})
	})
}

func TestClockOutsideTheRange(t *testing.T) {
	for _, now := range []int64{math.MinInt64, -1, 0, evtid.EpochMillis - 1} {
		var m evtid.Minter
		if id := mint(t, &m, now, 0); id.UnixMilli() != evtid.EpochMillis {
			t.Errorf("clock at %d, before 2024: %s", now, id.Entry())
		}
	}
	for _, now := range []int64{evtid.MaxMillis + 1, math.MaxInt64} {
		var m evtid.Minter
		if id, err := m.Mint(now, 0); !errors.Is(err, evtid.ErrOverflow) {
			t.Errorf("clock at %d, after 2093: %s, %v", now, id, err)
		}
	}
	var m evtid.Minter
	m.Advance(evtid.Max)
	for range 2 {
		if id, err := m.Mint(noon, evtid.MaxNode); !errors.Is(err, evtid.ErrOverflow) {
			t.Errorf("above the largest id: %s, %v", id, err)
		}
	}
}

func TestMintRejectsInvalidNode(t *testing.T) {
	for _, node := range []int{-1, evtid.MaxNode + 1, math.MinInt, math.MaxInt} {
		var m evtid.Minter
		_, err := m.Mint(noon, node)
		var bad *evtid.NodeError
		if !errors.As(err, &bad) || bad.Node != node {
			t.Errorf("node %d: %v", node, err)
		}
	}
}
