package runtime

import (
	"context"
	"errors"
	"iter"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func positionAfter(n uint64) readPosition { return readPosition{after: nthID(n)} }

func archivedPage(n uint64) Page {
	return Page{Records: []evtlog.Record{{ID: nthID(n), Source: evtlog.Archived}}}
}

// readThenFail returns a read that yields the pages, and then an error.
func readThenFail(pages ...Page) func(context.Context) iter.Seq2[Page, error] {
	return func(context.Context) iter.Seq2[Page, error] {
		return func(yield func(Page, error) bool) {
			for _, page := range pages {
				if !yield(page, nil) {
					return
				}
			}
			yield(Page{}, errors.New("the archive is unavailable"))
		}
	}
}

func TestReadAheadServesEachPageOnlyAtItsPosition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead readAheads
		ahead.start(t.Context(), positionAfter(1), new(staleness.Source).Token(), readThenFail(archivedPage(2), archivedPage(3)))
		for n := uint64(1); n <= 2; n++ {
			others := []readPosition{positionAfter(n - 1), positionAfter(n + 1), {key: "ada", after: nthID(n)}, {stream: new(Stream), after: nthID(n)}}
			for _, other := range others {
				_, ok := ahead.take(t.Context(), other)
				if ok {
					t.Fatalf("the page after %d was served at %v", n, other)
				}
			}
			page, ok := ahead.take(t.Context(), positionAfter(n))
			if !ok || page.lastID() != nthID(n+1) {
				t.Fatalf("after %d: got %v, %t", n, page, ok)
			}
		}
	})
}

func TestReadAheadServesNoPageThatMayHaveChanged(t *testing.T) {
	for name, c := range map[string]struct {
		pages  []Page
		erased bool
		age    time.Duration
	}{
		"failed":     {},
		"erased":     {pages: []Page{archivedPage(2)}, erased: true},
		"expired":    {pages: []Page{archivedPage(2)}, age: staleness.ReadAheadAge},
		"last":       {pages: []Page{{Records: archivedPage(2).Records, UpToDate: true}}},
		"unarchived": {pages: []Page{{Records: liveRecordsOf(2, 2, "")}}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var ahead readAheads
			var copies staleness.Source
			ahead.start(t.Context(), positionAfter(1), copies.Token(), readThenFail(c.pages...))
			<-time.After(c.age) // advances the fake clock
			synctest.Wait()
			if c.erased {
				copies.Invalidate()
			}
			_, ok := ahead.take(t.Context(), positionAfter(1))
			if ok {
				t.Errorf("the %s page was served", name)
			}
		})
	}
}

func TestAbandonedReadAheadsAreLimitedAndEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead readAheads
		running := func() int {
			synctest.Wait()
			ahead.mu.Lock()
			defer ahead.mu.Unlock()
			return len(ahead.running)
		}
		for range 2 * maxReadAheads {
			ahead.start(t.Context(), positionAfter(1), staleness.Token{}, readThenFail(archivedPage(2)))
		}
		if n := running(); n != maxReadAheads {
			t.Errorf("%d read-aheads are running, want %d", n, maxReadAheads)
		}
		<-time.After(staleness.ReadAheadAge) // advances the fake clock
		if n := running(); n != 0 {
			t.Errorf("%d read-aheads did not end", n)
		}
	})
}

func TestReadAheadIncludesRecordsAppendedBetweenPages(t *testing.T) {
	t.Parallel()
	_, _, log := startWithStream(t, StreamConfig{Archive: archivetest.NewMemory(), Durability: Commit})
	batch := slices.Repeat([][]evtlog.Field{{evtlog.F("n", "1")}}, 3*pageRecords)
	receipts, err := log.AppendBatch(t.Context(), batch...)
	if err != nil {
		t.Fatal(err)
	}
	var got, want []evtlog.ID
	for _, receipt := range receipts {
		want = append(want, receipt.ID)
	}
	var after evtlog.ID
	for page := (Page{}); !page.UpToDate; after = page.lastID() {
		want = append(want, appendOne(t, log))
		page, err = readPageAndAhead(t.Context(), log, after)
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
