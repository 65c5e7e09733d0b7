package lossdetector

import (
	"testing"

	"github.com/evtlog/evtlog/evtid"
)

// at returns the ID with a number; 0 is the zero ID.
func at(n int) evtid.ID {
	if n == 0 {
		return evtid.ID{}
	}
	id, err := evtid.FromSnowflake(uint64(n) * 10)
	if err != nil {
		panic(err)
	}
	return id
}

func TestGapAround(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name    string
		ids     []int
		trimmed int
		found   idRange
		want    idRange
		lost    bool
	}{
		{name: "it is there", ids: []int{3, 5, 7}},
		{name: "it was trimmed with newer ones", ids: []int{8}, trimmed: 7},
		{name: "the tail is gone", ids: []int{3}, want: idRange{at(3), at(9)}, lost: true},
		{name: "newer records are there", ids: []int{3, 7}, want: idRange{at(3), at(7).Prev()}, lost: true},
		{name: "nothing is there", want: idRange{at(0), at(9)}, lost: true},
		{name: "all older ones are gone", ids: []int{6}, want: idRange{at(0), at(6).Prev()}, lost: true},
		{name: "older ones were trimmed", ids: []int{6}, trimmed: 4, want: idRange{at(4), at(6).Prev()}, lost: true},
		{name: "behind an earlier loss", ids: []int{2, 8}, found: idRange{at(2), at(4)}, want: idRange{at(4), at(8).Prev()}, lost: true},
		{name: "before an earlier loss", ids: []int{2, 8}, found: idRange{at(6), at(7)}, want: idRange{at(2), at(6)}, lost: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n := neighbourhood{removedThrough: at(tt.trimmed)}
			for _, id := range tt.ids {
				n.ids = append(n.ids, at(id))
			}
			var found []idRange
			if tt.found != (idRange{}) {
				found = []idRange{tt.found}
			}
			got, lost := n.gapAround(at(5), at(9), found)
			if got != tt.want || lost != tt.lost {
				t.Errorf("%+v, %t; want %+v, %t", got, lost, tt.want, tt.lost)
			}
		})
	}
}
