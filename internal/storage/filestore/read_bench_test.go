package filestore

import (
	"context"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

const benchRecords = 300_000

// filled returns a Store with benchRecords small records, 1,000 per block.
func filled(b *testing.B) *Store {
	b.Helper()
	store := openAt(b, filepath.Join(b.TempDir(), "archive.db"))
	for n := 0; n < benchRecords; n += 1000 {
		records := archivetest.Records(n+1, n+1000)
		for i := range records {
			records[i].Fields = append(records[i].Fields, evtlog.F("event", "scored"), evtlog.F("player", "0123456789abcdef"))
		}
		if _, err := store.Append(context.Background(), feed, id(n), records); err != nil {
			b.Fatal(err)
		}
	}
	return store
}

func BenchmarkScan(b *testing.B) {
	store := filled(b)
	b.ReportAllocs()
	for b.Loop() {
		n := 0
		for _, err := range store.Read(context.Background(), feed, archive.Range{}) {
			n++
			if err != nil {
				b.Fatal(err)
			}
		}
		if n != benchRecords {
			b.Fatal(n)
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/benchRecords, "ns/record")
}

func BenchmarkWindow(b *testing.B) {
	store := filled(b)
	b.ReportAllocs()
	for b.Loop() {
		at := 1 + rand.IntN(benchRecords-100)
		for _, err := range store.Read(context.Background(), feed, archive.Range{After: id(at), To: id(at + 100)}) {
			if err != nil {
				b.Fatal(err)
			}
		}
	}
}

func BenchmarkAppend(b *testing.B) {
	store := openAt(b, filepath.Join(b.TempDir(), "archive.db"))
	w, n := evtid.ID{}, 0
	for b.Loop() {
		var err error
		w, err = store.Append(context.Background(), feed, w, archivetest.Records(n+1, n+1000))
		if err != nil {
			b.Fatal(err)
		}
		n += 1000
	}
}
