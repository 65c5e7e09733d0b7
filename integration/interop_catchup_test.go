package integration

import (
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// A Redis client that follows docs/contributing/formats/wire.md needs neither the evtlog library nor access to
// the archive. Here most records are trimmed before the client reads, and it still receives all of
// them in order.
func TestPlainClientGetsTrimmedRecordsFromItsCatchUpStream(t *testing.T) {
	t.Parallel()
	const records, kept, late = 5000, 100, key + ":late:g"
	srv, ctx := redistest.Start(t), testContext(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{Archive: openArchiveFile(t), Durability: runtime.Batch(10_000), Retention: evtlog.Keep{Last: kept, Exact: true}})

	member := dialRawClient(t, srv.Addr)
	member.must(t, "XGROUP", "CREATE", key, "g", "0", "MKSTREAM")
	member.must(t, "XGROUP", "CREATE", late, "g", "0", "MKSTREAM")

	receipts, err := log.AppendBatch(ctx, slices.Repeat([][]evtlog.Field{{evtlog.F("v", "x")}}, records)...)
	if err != nil {
		t.Fatal(err)
	}
	if err := log.ArchiveAndTrim(ctx); err != nil {
		t.Fatal(err)
	}
	if n := member.must(t, "XLEN", key); n != int64(kept) {
		t.Fatalf("Redis has %d records, want %d", n, kept)
	}

	var handled []string
	wait.For(t, "all records", func() bool {
		streams, _ := member.must(t, "XREADGROUP", "GROUP", "g", "a", "COUNT", "100", "BLOCK", "1000", "STREAMS", key, late, ">", ">").([]any)
		for _, stream := range streams {
			from, entries := stream.([]any)[0].(string), stream.([]any)[1]
			var ids []string
			for _, entry := range entriesOf(entries) {
				ids = append(ids, entry.id)
			}
			handled = append(handled, ids...)
			member.must(t, append([]string{"XACK", from, "g"}, ids...)...)
		}
		return len(handled) >= records
	})
	if !slices.EqualFunc(handled, receipts, func(entry string, r evtlog.Receipt) bool { return entry == r.ID.Entry() }) {
		t.Errorf("the %d handled entries are not the %d records in their order", len(handled), records)
	}
}
