package archive_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

// If a stream has no archive, a read reports trimmed records as a gap. The caller can resume after
// the gap.
func Example_gap() {
	ctx := context.Background()
	live := new(archivetest.MemoryLive)
	_ = live.Append(archivetest.Records(1, 5)...)
	live.TrimThrough(archivetest.ID(3))
	reader := logreader.New(evtlog.StreamName("cm/feed"), live, live, nil)

	window := evtlog.Window{After: archivetest.ID(1)}
	for range 2 {
		for rec, err := range reader.Read(ctx, window) {
			var gap *evtlog.GapError
			if errors.As(err, &gap) {
				fmt.Println("missing up to", gap.To)
				window.After = gap.To
				break
			}
			fmt.Println(rec.Fields[0].Value, rec.Source)
		}
	}
	// Output:
	// missing up to EVT0000000quqe
	// 4 live
	// 5 live
}

// An append with an outdated watermark changes nothing. The error contains the current watermark,
// from which the caller can continue.
func ExampleConflictError() {
	ctx := context.Background()
	stream := evtlog.StreamName("cm/feed")
	arch := archivetest.NewMemory()
	_, _ = arch.Append(ctx, stream, evtid.ID{}, archivetest.Records(1, 3))

	_, err := arch.Append(ctx, stream, evtid.ID{}, archivetest.Records(1, 4))
	var conflict *archive.ConflictError
	if errors.As(err, &conflict) {
		w, err := arch.Append(ctx, stream, conflict.Watermark, archivetest.Records(4, 4))
		fmt.Println(w == archivetest.ID(4), err)
	}
	// Output: true <nil>
}
