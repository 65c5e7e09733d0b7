package recovery

import (
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

func TestUnarchivedSpansExcludeArchivedRecords(t *testing.T) {
	t.Parallel()
	id := func(n int) evtid.ID {
		id, _ := evtid.Make(1_800_000_000_000+int64(n), 1, 0)
		return id
	}
	var inRedis []evtlog.Record
	for _, n := range []int{1, 2, 3, 4, 6, 7} {
		inRedis = append(inRedis, evtlog.Record{ID: id(n)})
	}
	got := unarchivedSpans(inRedis, []evtid.ID{id(3), id(5)})
	want := []redislog.Span{{After: id(1).Prev(), To: id(2)}, {After: id(4).Prev(), To: id(4)}, {After: id(6).Prev(), To: id(7)}}
	if !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}
