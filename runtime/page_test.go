package runtime

import (
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func TestReadAheadIncludesRecordsAppendedBetweenPages(t *testing.T) {
	t.Parallel()
	_, _, log := startWithStream(t, StreamConfig{Archive: archivetest.NewMemory(), Durability: Commit})
	batch := slices.Repeat([][]evtlog.Field{{evtlog.F("n", "1")}}, 3*logreader.PageRecords)
	receipts, err := log.AppendBatch(t.Context(), batch...)
	if err != nil {
		t.Fatal(err)
	}
	var got, want []evtlog.ID
	for _, receipt := range receipts {
		want = append(want, receipt.ID)
	}
	var after evtlog.ID
	for page := (Page{}); !page.UpToDate; after = got[len(got)-1] {
		want = append(want, appendOne(t, log))
		page, err = Unstable{}.ReadPageAndAhead(t.Context(), log, after)
		if err != nil {
			t.Fatal(err)
		}
		for _, rec := range page.Records {
			got = append(got, rec.ID)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("the %d records that were read differ from the %d appended records", len(got), len(want))
	}
}
