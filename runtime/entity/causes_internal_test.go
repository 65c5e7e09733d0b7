package entity

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/evtlog/evtlog/evtid"
)

func TestIDRangeIsBoundedAndExact(t *testing.T) {
	t.Parallel()
	const limit = 16
	all := []evtid.ID{evtid.ID{}.Next()}
	for i := range 60 {
		all = append(all, all[i].Next())
	}
	rapid.Check(t, func(t *rapid.T) {
		focus := rapid.SampledFrom(all).Draw(t, "focus")
		members := rapid.SliceOfN(rapid.SampledFrom(all), 30, 90).Draw(t, "members")
		r := idRange{To: evtid.Max}
		for _, id := range members {
			r.add(id, focus, limit)
		}
		if len(r.IDs) > limit || !r.covers(focus) {
			t.Fatalf("the range %v is too large, or excludes its focus", r)
		}
		for _, id := range all {
			if r.covers(id) && r.contains(id) != slices.Contains(members, id) {
				t.Fatalf("the range %v is wrong about %s", r, id)
			}
		}
	})
}
