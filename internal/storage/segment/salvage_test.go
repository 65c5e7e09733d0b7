package segment

import (
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

func TestSalvageKeepsTheRowGroupsAroundADamagedOne(t *testing.T) {
	t.Parallel()
	var records []evtlog.Record
	var last evtid.ID
	for range 6 { // two records fill a row group
		last = last.Next().Next()
		records = append(records, evtlog.Record{ID: last, Fields: []evtlog.Field{evtlog.F("data", strings.Repeat("x", groupBytes/2))}})
	}
	data, err := Encode(Footer{Last: last}, records)
	if err != nil {
		t.Fatal(err)
	}
	file, err := Open(Name("a/b", evtid.ID{}), int64(len(data)), func(offset, n int64) ([]byte, error) { return data[offset:][:n], nil })
	if err != nil {
		t.Fatal(err)
	}
	data[file.groups[1].from] ^= 1
	kept, damaged, err := file.Salvage()
	if err != nil || !slices.Equal(damaged, []archive.Span{{First: records[2].ID, Last: records[3].ID}}) {
		t.Fatalf("damaged: %v, %v", damaged, err)
	}
	if !slices.EqualFunc(kept, slices.Delete(records, 2, 4), func(a, b evtlog.Record) bool { return a.ID == b.ID }) {
		t.Errorf("kept %d records, which are not the intact ones", len(kept))
	}
}
