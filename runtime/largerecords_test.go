package runtime

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// appendSized appends n records with a value of size bytes, and returns their ids.
func appendSized(t *testing.T, log *Stream, n, size int) (ids []evtid.ID) {
	t.Helper()
	receipts, err := log.AppendBatch(t.Context(), slices.Repeat([][]evtlog.Field{{evtlog.F("v", strings.Repeat("x", size))}}, n)...)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range receipts {
		ids = append(ids, r.ID)
	}
	return ids
}

// readIDs returns the ids of a window, and the error that ended the read.
func readIDs(t *testing.T, log *Stream, w evtlog.Window) (ids []evtid.ID, err error) {
	t.Helper()
	for r, err := range log.Read(t.Context(), w) {
		if err != nil {
			return ids, err
		}
		ids = append(ids, r.ID)
	}
	return ids, nil
}

func sentBytes(srv *redistest.Server) int {
	n, _ := strconv.Atoi(regexp.MustCompile(`total_net_output_bytes:(\d+)`).FindStringSubmatch(srv.Do("INFO", "stats"))[1])
	return n
}

func TestPageOfLargeRecordsFetchesLittle(t *testing.T) {
	t.Parallel()
	// After small records, Redis also sends what fits into the buffers of the dropped connection.
	for small, limit := range map[int]int{0: 8e6, 200: 60e6} {
		srv, rt, _ := withStream(t, StreamConfig{})
		log, value := rt.newStream(t.Context(), StreamConfig{Name: "q/other"}, nil), "x" // without components, so that only this test reads it
		for n := range small + 100 {
			if n == small {
				value = strings.Repeat("x", 1e6)
			}
			srv.Do("XADD", log.name.Key(), archivetest.ID(n+1).Entry(), "v", value)
		}
		before := sentBytes(srv)
		page, err := ReadPage(t.Context(), log, evtid.ID{})
		if sent := sentBytes(srv) - before; err != nil || len(page.Records) != small+2 || page.UpToDate || sent > limit {
			t.Errorf("after %d small records: redis sent %d bytes for a page of %d: %v", small, sent, len(page.Records), err)
		}
	}
}

// A page that is full by its size is not taken for the end of the stream.
func TestMixedSizesAreReadAndTrimmedCompletely(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]StreamConfig{
		"live":     {},
		"archived": {Archive: archivetest.NewMemory(), Retention: evtlog.KeepLast(8)},
	} {
		t.Run(name, func(t *testing.T) {
			_, _, log := withStream(t, s)
			var want, followed []evtid.ID
			for page, err := range FollowPages(t.Context(), log, evtid.ID{}) {
				if err != nil {
					t.Fatal(err)
				}
				if want == nil {
					want = slices.Concat(appendSized(t, log, 1200, 1), appendSized(t, log, 12, 1e6), appendSized(t, log, 2, 1))
				}
				for _, r := range page.Records {
					followed = append(followed, r.ID)
				}
				if slices.Contains(followed, want[len(want)-1]) {
					break
				}
			}
			if !slices.Equal(followed, want) {
				t.Errorf("followed %d of %d records", len(followed), len(want))
			}
			for _, reverse := range []bool{false, true} {
				if got, err := readIDs(t, log, evtlog.Window{Reverse: reverse}); err != nil || !slices.Equal(got, want) {
					t.Errorf("reverse %t: read %d of %d records: %v", reverse, len(got), len(want), err)
				}
				slices.Reverse(want)
			}
			if err := log.Sweep(t.Context()); err != nil {
				t.Fatal(err)
			}
			if info, err := log.Admin().Info(t.Context()); err != nil || s.Archive != nil && info.Length != 8 {
				t.Errorf("%d records are live: %v", info.Length, err)
			}
		})
	}
}
