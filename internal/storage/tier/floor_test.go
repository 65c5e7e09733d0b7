package tier_test

import (
	"slices"
	"testing"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func TestSkipGaps(t *testing.T) {
	t.Parallel()
	ctx, a, id := t.Context(), archivetest.NewMemory(), archivetest.ID
	_, _ = a.Append(ctx, "q/s", evtid.ID{}, archivetest.Records(1, 3))
	_ = a.Drop(ctx, "q/s", archive.Floor{Deleted: id(2), Lost: []archive.Span{{First: id(3).Next(), Last: id(5)}}})
	_, _ = a.Append(ctx, "q/s", id(5), archivetest.Records(6, 6))
	for reverse, want := range map[bool][]evtid.ID{false: {id(3), id(6)}, true: {id(6), id(3)}} {
		var got []evtid.ID
		for rec := range tier.SkipGaps(ctx, a, "q/s", archive.Range{After: id(1), Reverse: reverse}) {
			got = append(got, rec.ID)
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
}
