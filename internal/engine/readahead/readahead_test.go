package readahead

import (
	"context"
	"errors"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func positionAfter(n int) readPosition { return readPosition{after: archivetest.ID(n)} }

func archivedPage(n int) logreader.Page {
	return logreader.Page{Records: []evtlog.Record{{ID: archivetest.ID(n), Source: evtlog.Archived}}}
}

// readThenFail returns a read that yields the pages, and then an error.
func readThenFail(pages ...logreader.Page) func(context.Context) iter.Seq2[logreader.Page, error] {
	return func(context.Context) iter.Seq2[logreader.Page, error] {
		return func(yield func(logreader.Page, error) bool) {
			for _, page := range pages {
				if !yield(page, nil) {
					return
				}
			}
			yield(logreader.Page{}, errors.New("the archive is unavailable"))
		}
	}
}

func TestReadAheadServesEachPageOnlyAtItsPosition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead Pool
		ahead.start(t.Context(), positionAfter(1), new(staleness.Source).Token(), readThenFail(archivedPage(2), archivedPage(3)))
		for n := 1; n <= 2; n++ {
			others := []readPosition{positionAfter(n - 1), positionAfter(n + 1), {key: "ada", after: archivetest.ID(n)}, {stream: new(logreader.Reader), after: archivetest.ID(n)}}
			for _, other := range others {
				_, ok := ahead.take(t.Context(), other)
				if ok {
					t.Fatalf("the page after %d was served at %v", n, other)
				}
			}
			page, ok := ahead.take(t.Context(), positionAfter(n))
			if !ok || lastID(page) != archivetest.ID(n+1) {
				t.Fatalf("after %d: got %v, %t", n, page, ok)
			}
		}
	})
}

func TestReadAheadServesNoPageThatMayHaveChanged(t *testing.T) {
	for name, c := range map[string]struct {
		pages  []logreader.Page
		erased bool
		age    time.Duration
	}{
		"failed":     {},
		"erased":     {pages: []logreader.Page{archivedPage(2)}, erased: true},
		"expired":    {pages: []logreader.Page{archivedPage(2)}, age: staleness.ReadAheadAge},
		"last":       {pages: []logreader.Page{{Records: archivedPage(2).Records, UpToDate: true}}},
		"unarchived": {pages: []logreader.Page{{Records: []evtlog.Record{{ID: archivetest.ID(2)}}}}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var ahead Pool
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
		var ahead Pool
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
