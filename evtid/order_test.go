package evtid_test

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/evtlog/evtlog/evtid"
)

// payloads generates 63-bit numbers that often share their high bits, so that comparisons exercise
// every field of the layout.
func payloads() *rapid.Generator[uint64] {
	return rapid.Custom(func(t *rapid.T) uint64 {
		near := rapid.SampledFrom([]uint64{0, 1, 1 << 12, 1 << 22, 1 << 40, evtid.MaxSnowflake, 274 << 53}).Draw(t, "near")
		if rapid.Bool().Draw(t, "spread") {
			near = rapid.Uint64Range(0, evtid.MaxSnowflake).Draw(t, "any")
		}
		off := rapid.Uint64Range(0, 1<<23).Draw(t, "off")
		if rapid.Bool().Draw(t, "below") {
			return near - min(near, off)
		}
		return min(near+off, evtid.MaxSnowflake)
	})
}

func ids() *rapid.Generator[evtid.ID] {
	return rapid.Map(payloads(), func(v uint64) evtid.ID {
		id, err := evtid.FromSnowflake(v)
		if err != nil {
			panic(err)
		}
		return id
	})
}

// compareEntries compares entry IDs as Redis does, as pairs of numbers.
func compareEntries(a, b string) int {
	split := func(s string) (ms, seq uint64) {
		left, right, _ := strings.Cut(s, "-")
		ms, _ = strconv.ParseUint(left, 10, 64)
		seq, _ = strconv.ParseUint(right, 10, 64)
		return ms, seq
	}
	ams, aseq := split(a)
	bms, bseq := split(b)
	return cmp.Or(cmp.Compare(ams, bms), cmp.Compare(aseq, bseq))
}

func TestAllFormsSortIdentically(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b := ids().Draw(t, "a"), ids().Draw(t, "b")
		want := cmp.Compare(a.Snowflake(), b.Snowflake())
		if a.Compare(b) != want || a.Less(b) != (want < 0) || (a == b) != (want == 0) {
			t.Errorf("%s and %s: the ids compare as %d, the numbers as %d", a, b, a.Compare(b), want)
		}
		if got := strings.Compare(a.String(), b.String()); got != want {
			t.Errorf("%s and %s: the branded forms compare as %d, the numbers as %d", a, b, got, want)
		}
		if got := compareEntries(a.Entry(), b.Entry()); got != want {
			t.Errorf("%s and %s: the entry ids compare as %d, the numbers as %d", a.Entry(), b.Entry(), got, want)
		}
		if got := cmp.Compare(a.UnixMilli(), b.UnixMilli()); got != want && got != 0 {
			t.Errorf("%s and %s: the instants compare as %d, the numbers as %d", a, b, got, want)
		}
	})
}

func TestRoundTrips(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		id := ids().Draw(t, "id")
		if got, err := evtid.Parse(id.String()); got != id || err != nil || len(id.String()) != evtid.Len {
			t.Errorf("branded: %s, %v", got, err)
		}
		if got, err := evtid.ParseEntry(id.Entry()); got != id || err != nil {
			t.Errorf("entry: %s, %v", got, err)
		}
		if got, err := evtid.Make(id.UnixMilli(), id.Node(), id.Seq()); got != id || err != nil {
			t.Errorf("parts: %s, %v", got, err)
		}
		var got evtid.ID
		if text, _ := id.MarshalText(); got.UnmarshalText(text) != nil || got != id {
			t.Errorf("text: %s", got)
		}
	})
}

func TestNextAndPrev(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		id := ids().Draw(t, "id")
		if next := id.Next(); id == evtid.Max {
			if next != evtid.Max {
				t.Errorf("next of Max is %s", next)
			}
		} else if next.Snowflake() != id.Snowflake()+1 || next.Prev() != id {
			t.Errorf("next of %s is %s", id, next)
		}
		if prev := id.Prev(); id.Snowflake() == 0 {
			if !prev.IsZero() {
				t.Errorf("prev of the first id is %s", prev)
			}
		} else if prev.Snowflake() != id.Snowflake()-1 || prev.Next() != id {
			t.Errorf("prev of %s is %s", id, prev)
		}
	})
}

// The result must not exceed the entry ID, and the next ID must exceed it.
func TestAtOrBelow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		near := rapid.SampledFrom([]int64{2, evtid.EpochMillis, evtid.MaxMillis, 1 << 60}).Draw(t, "near")
		millis := uint64(near + rapid.Int64Range(-2, 2).Draw(t, "off"))
		tail := rapid.SampledFrom([]uint64{0, 1, 4096, evtid.MaxTail - 1, evtid.MaxTail, evtid.MaxTail + 1, 1<<32 - 1}).Draw(t, "tail")
		got, position := evtid.AtOrBelow(millis, tail), fmt.Sprintf("%d-%d", millis, tail)
		if !got.IsZero() && compareEntries(got.Entry(), position) > 0 {
			t.Errorf("%s is above %s", got.Entry(), position)
		}
		if next := got.Next(); got != evtid.Max && compareEntries(next.Entry(), position) <= 0 {
			t.Errorf("at or below %s is %s, but %s is there too", position, got.Entry(), next.Entry())
		}
	})
}

func TestBeforeAndThroughEncloseOneMillisecond(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		id := ids().Draw(t, "id")
		at := id.Time().Add(time.Duration(rapid.Int64Range(-2e6, 2e6).Draw(t, "ns")))
		before, err := evtid.Before(at)
		if err != nil {
			t.Fatal(err)
		}
		through, err := evtid.Through(at)
		if err != nil {
			t.Fatal(err)
		}
		inside := before.Less(id) && !through.Less(id)
		if want := id.Time().Equal(at.Truncate(time.Millisecond)); inside != want {
			t.Errorf("%s is inside the millisecond of %s: %v, want %v", id, at, inside, want)
		}
	})
}
