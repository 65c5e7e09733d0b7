package segment

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

// bandOf returns records of one key that are just enough to fill a band.
func bandOf(key string) []evtlog.Record {
	fields := []evtlog.Field{evtlog.F("key", key), evtlog.F("text", strings.Repeat("x", bandBytes/bandRows))}
	return slices.Repeat([]evtlog.Record{{Fields: fields}}, bandRows)
}

func numbered(parts ...[]evtlog.Record) []evtlog.Record {
	records := slices.Concat(parts...)
	for i := range records {
		records[i].ID = archivetest.ID(i + 1)
	}
	return records
}

func TestReadByKeyCrossesBands(t *testing.T) {
	t.Parallel()
	// The library ends a page by itself if a value exceeds its buffer.
	huge := []evtlog.Record{{Fields: []evtlog.Field{evtlog.F("key", "e"), evtlog.F("text", strings.Repeat("x", 3*groupBytes))}}}
	records := numbered(bandOf("f"), huge, bandOf("c"), bandOf(""), bandOf("b"), bandOf("a")[:1], bandOf("b\xff"), bandOf("b\xff"), bandOf("b"))
	file := must(Encode(Footer{}, records))
	for _, keys := range []string{"a", "b", "b\xff", "c", "d", "e", "f", "a c", "b\xff f"} {
		q := Query{To: evtid.Max, Keys: map[string]bool{}}
		for key := range strings.FieldsSeq(keys) {
			q.Keys[key] = true
		}
		want := slices.DeleteFunc(slices.Clone(records), func(r evtlog.Record) bool { return !q.Matches(r) })
		if got, _, err := read(file, q); err != nil || !slices.EqualFunc(got, want, same) {
			t.Errorf("%q: %d records, %v; want %d", keys, len(got), err, len(want))
		}
	}
}

func TestReadByKeyDecodesOnlyItsBand(t *testing.T) {
	t.Parallel()
	var bands [][]evtlog.Record
	for key := range 5 {
		bands = append(bands, bandOf(fmt.Sprint(key)))
	}
	file := must(Encode(Footer{}, numbered(bands...)))
	f := must(Open(Name("q/s", evtid.ID{}), int64(len(file)), func(at, n int64) ([]byte, error) { return file[at:][:n], nil }))
	// The reader fails if it decodes as much as two bands.
	r := bandReader{query: Query{To: evtid.Max, Keys: map[string]bool{"2": true}}, pages: pageReader{memory: 2 * bandBytes}}
	if got, err := r.appendGroup(nil, must(f.chunksOf(0))); err != nil || len(got) != bandRows {
		t.Errorf("%d records, %v", len(got), err)
	}
}
