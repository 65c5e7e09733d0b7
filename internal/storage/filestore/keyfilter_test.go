package filestore

import (
	"strconv"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

const filteredRuns, keysPerRun = 40, 100

// filteredStore returns a Store in which every record has its own key, once a lookup has caused its filters to be built.
func filteredStore(t *testing.T) *Store {
	store := open(t)
	store.runSizes = tinyRuns
	for run := range filteredRuns {
		appendKeyed(t, store, run*keysPerRun+1, (run+1)*keysPerRun, keysPerRun, strconv.Itoa)
		must(t, store.Checkpoint())
	}
	_, err := store.Spans(t.Context(), feed, archive.Range{Key: "1"}, 1)
	must(t, err)
	wait.For(t, "the filters", func() bool { return len(store.keyFilters.of(feed)) == filteredRuns })
	return store
}

func TestFiltersSkipRunsInBothDirections(t *testing.T) {
	t.Parallel()
	store := filteredStore(t)
	const keys = filteredRuns * keysPerRun
	for _, reverse := range []bool{false, true} {
		searches := 0
		must(t, store.view(func(tx *bbolt.Tx) error {
			index := store.filteredKeyIndex(tx, feed)
			index.onSearch = func(sortedRun) { searches++ }
			for n := 1; n <= keys; n++ {
				spans := index.firstSpans(archive.Range{Key: strconv.Itoa(n), To: id(keys), Reverse: reverse}, 2)
				if len(spans) != 1 || spans[0].First != id(n) {
					t.Errorf("key %d has the spans %v", n, spans)
				}
			}
			return nil
		}))
		if searches > 2*keys {
			t.Errorf("reverse %t: %d lookups searched %d runs", reverse, keys, searches)
		}
	}
}

func TestFiltersDoNotHideKeysThatARestoreAdds(t *testing.T) {
	t.Parallel()
	store := filteredStore(t)
	restored := archive.KeySpan{Key: "restored", Span: archive.Span{First: id(150), Last: id(150)}}
	must(t, store.Drop(t.Context(), feed, archive.Floor{Dropped: id(200)}, restored))
	spans, err := store.Spans(t.Context(), feed, archive.Range{Key: restored.Key}, 2)
	must(t, err)
	if len(spans) != 1 {
		t.Errorf("the key has the spans %v", spans)
	}
}

func TestFiltersOfDeletedRecordsAreFreed(t *testing.T) {
	t.Parallel()
	store := filteredStore(t)
	must(t, store.Drop(t.Context(), feed, archive.Floor{Deleted: id(3*keysPerRun + 1)}))
	if left := len(store.keyFilters.of(feed)); left != filteredRuns-3 {
		t.Errorf("%d filters are left", left)
	}
}

func TestFiltersStopAtTheirMemoryLimit(t *testing.T) {
	t.Parallel()
	store := open(t)
	store.runSizes, store.keyFilters.limit = tinyRuns, 1
	for run := range 3 {
		appendKeyed(t, store, run*keysPerRun+1, (run+1)*keysPerRun, keysPerRun, strconv.Itoa)
		must(t, store.Checkpoint())
	}
	store.buildFilters(feed, block.Word(id(3*keysPerRun)))
	if built := len(store.keyFilters.of(feed)); built != 1 {
		t.Errorf("%d filters were built", built)
	}
}
