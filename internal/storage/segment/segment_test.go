package segment

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/parquet-go/parquet-go"
	"pgregory.net/rapid"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func read(file []byte, q Query) (records []evtlog.Record, fetched int64, err error) {
	f, err := Open(Name("q/s", evtid.ID{}), int64(len(file)), func(at, n int64) ([]byte, error) {
		fetched += n
		return file[at : at+n], nil
	})
	if err == nil {
		records, err = f.Read(q)
	}
	return records, fetched, err
}

func same(a, b evtlog.Record) bool {
	return a.ID == b.ID && a.Unbranded == b.Unbranded && slices.Equal(a.Fields, b.Fields)
}

func TestSortByIDAgreesWithTheStandardSort(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		var records []evtlog.Record
		for i, n := range rapid.SliceOf(rapid.Uint64Max(evtid.MaxSnowflake)).Draw(t, "ids") {
			id, err := evtid.FromSnowflake(n)
			if err != nil {
				t.Fatal(err)
			}
			records = append(records, evtlog.Record{ID: id, Fields: []evtlog.Field{evtlog.F("n", fmt.Sprint(i))}})
		}
		want := slices.Clone(records)
		slices.SortStableFunc(want, func(a, b evtlog.Record) int { return a.ID.Compare(b.ID) })
		sortByID(records)
		if !slices.EqualFunc(records, want, same) {
			t.Fatalf("got %v; want %v", records, want)
		}
	})
}

func TestRandomRecordsRoundTrip(t *testing.T) {
	t.Parallel()
	texts := rapid.SampledFrom([]string{"key", "key", "type", "data", "", "a", "\xff", "\x00", `{"a": 1.0}`, `"\ud83d"`, "null", strings.Repeat("é", 128), strings.Repeat("k", 257)})
	field := rapid.Custom(func(t *rapid.T) evtlog.Field { return evtlog.F(texts.Draw(t, "name"), texts.Draw(t, "value")) })
	rapid.Check(t, func(t *rapid.T) {
		var records []evtlog.Record
		for i, fields := range rapid.SliceOf(rapid.SliceOf(field)).Draw(t, "records") {
			records = append(records, evtlog.Record{ID: archivetest.ID(i + 1), Fields: fields, Unbranded: i%3 == 1})
		}
		file, err := Encode(Footer{}, records)
		if err != nil {
			t.Fatal(err)
		}
		queries := []Query{{To: evtid.Max}}
		for _, r := range records {
			if r.Key() != "" {
				queries = append(queries, Query{To: evtid.Max, Keys: map[string]bool{r.Key(): true}})
			}
		}
		for _, q := range queries {
			want := slices.DeleteFunc(slices.Clone(records), func(r evtlog.Record) bool { return !q.Matches(r) })
			if got, _, err := read(file, q); err != nil || !slices.EqualFunc(got, want, same) {
				t.Fatalf("keys %v: got %#v, %v; want %#v", q.Keys, got, err, want)
			}
		}
	})
}

func TestOtherReadersFindTheTypeInAColumn(t *testing.T) {
	t.Parallel()
	records := archivetest.Records(1, 2)
	records[0].Fields = []evtlog.Field{evtlog.F("data", "1"), evtlog.F("type", "paid"), evtlog.F("type", "repeated")}
	records[1].Fields = []evtlog.Field{evtlog.F("data", "2")}
	file := must(Encode(Footer{}, records))
	rows := must(parquet.Read[struct {
		Type *string `parquet:"type,optional"`
	}](bytes.NewReader(file), int64(len(file))))
	if len(rows) != 2 || rows[0].Type == nil || *rows[0].Type != "paid" || rows[1].Type != nil {
		t.Errorf("the rows are %+v", rows)
	}
}

func TestFullSegmentRoundTrips(t *testing.T) {
	t.Parallel()
	want := archivetest.Records(1, 3000)
	for i := range want {
		want[i].Fields = []evtlog.Field{evtlog.F("key", fmt.Sprint(i*i%997)), evtlog.F("text", strings.Repeat("x", i*i%20_011))}
	}
	if got, _, err := read(must(Encode(Footer{}, want)), Query{To: evtid.Max}); err != nil || !slices.EqualFunc(got, want, same) {
		t.Fatalf("%d records, %v", len(got), err)
	}
}

func TestReadByKeyFetchesOnlyMatchingRowGroups(t *testing.T) {
	t.Parallel()
	records := archivetest.Records(1, 400)
	for i := range records {
		noise := make([]byte, 10_000)
		rand.Read(noise)
		records[i].Fields = []evtlog.Field{evtlog.F("key", fmt.Sprint(i%40)), evtlog.F("noise", string(noise))}
	}
	file, _ := Encode(Footer{}, records)
	got, fetched, err := read(file, Query{To: evtid.Max, Keys: map[string]bool{"22": true}})
	if err != nil || len(got) != 10 || fetched > int64(len(file))/3 {
		t.Fatalf("%d records for %d of %d bytes, %v", len(got), fetched, len(file), err)
	}
}

func TestDamageIsReportedOrHarmless(t *testing.T) {
	t.Parallel()
	want := archivetest.Records(1, 50)
	file, _ := Encode(Footer{}, want)
	for i := range file {
		flipped := slices.Clone(file)
		flipped[i] ^= 1 << (i % 8)
		for _, bad := range [][]byte{flipped, file[:i]} {
			if got, _, err := read(bad, Query{To: evtid.Max}); !errors.Is(err, archive.ErrCorrupt) && !slices.EqualFunc(got, want, same) {
				t.Fatalf("byte %d of %d: %d records, %v", i, len(bad), len(got), err)
			}
		}
	}
}

func TestDataColumnContainsNoLoneSurrogates(t *testing.T) {
	t.Parallel()
	for event, want := range map[string]string{
		`{"note":"hi \ud83d"}`:   `{"note":"hi \ufffd"}`,
		`{"\uDE00":"\uD83D\n"}`:  `{"\ufffd":"\ufffd\n"}`,
		`"\ude00\ud83d"`:         `"\ufffd\ufffd"`,
		`"\ud83d\ud83d\ude00"`:   `"\ufffd\ud83d\ude00"`,
		`["\ud83d","\ude00"]`:    `["\ufffd","\ufffd"]`,
		`"\\\ud83d\\ude00"`:      `"\\\ufffd\\ude00"`,
		`"\ud83d\ude00 \\ud83d"`: `"\ud83d\ude00 \\ud83d"`,
	} {
		record := evtlog.Record{ID: archivetest.ID(1), Fields: []evtlog.Field{evtlog.F("data", event)}}
		file := must(Encode(Footer{}, []evtlog.Record{record}))
		rows := must(parquet.Read[struct {
			Data string `parquet:"data,optional"`
		}](bytes.NewReader(file), int64(len(file))))
		got, _, err := read(file, Query{To: evtid.Max})
		if rows[0].Data != want || err != nil || !same(got[0], record) {
			t.Errorf("%s: the column has %s, want %s; read back %v, %v", event, rows[0].Data, want, got, err)
		}
	}
}

func TestNamesAreEscapedAndRoundTrip(t *testing.T) {
	t.Parallel()
	for stream, folder := range map[evtlog.StreamName]string{
		"cm/feed.dead": "cm/feed.dead/",
		"cm/Feed":      "cm/~46eed/",
		"cm/feed/x":    "cm~2ffeed/x/",
		"../..":        "~2e~2e/~2e~2e/",
		"q./acme.":     "q~2e/acme~2e/",
		"nul/aux.dead": "~6eul/~61ux.dead/",
		"com1/lpt9":    "~63om1/~6cpt9/",
		"prn/con.":     "~70rn/~63on~2e/",
		"com10/config": "com10/config/",
		"orders:v1":    "-/orders~3av1/",
		"-/orders":     "~2d/orders/",
		"{a}*~%\xff":   "-/~7ba~7d~2a~7e~25~ff/",

		evtlog.StreamName(strings.Repeat("я", 50) + "/s"):          strings.Repeat("~d1~8f", 40) + "~/" + strings.Repeat("~d1~8f", 10) + "/s/",
		evtlog.StreamName("q/" + strings.Repeat("a", 240) + "con"): "q/" + strings.Repeat("a", 240) + "~/~63on/",
		evtlog.StreamName("q/" + strings.Repeat("A", 80) + ".."):   "q/" + strings.Repeat("~41", 80) + "~/~2e~2e/",
	} {
		got, prev, ok := ParseName(Name(stream, archivetest.ID(7)))
		if Folder(stream) != folder || got != stream || prev != archivetest.ID(7) || !ok {
			t.Errorf("%q: folder %q, parsed as %q, %s, %t", stream, Folder(stream), got, prev, ok)
		}
	}
	for _, name := range []string{"", "cm/feed/", "cm/feed/notes.txt", "other/cm/feed/ffffffffffffffff.parquet"} {
		if _, _, ok := ParseName(name); ok {
			t.Errorf("%q counts as a segment", name)
		}
	}
}
