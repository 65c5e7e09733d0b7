package console

import (
	"errors"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

// pendingRecords yields n records, of which the first and the last have failed. All but one of the others wait for the first.
func pendingRecords(n int, now time.Time) func(func(runtime.PendingRecord, error) bool) {
	return func(yield func(runtime.PendingRecord, error) bool) {
		id := evtid.ID{}.Next()
		first := id
		for i := range n {
			p := runtime.PendingRecord{Record: evtlog.Record{ID: id}}
			switch {
			case i == 0 || i == n-1:
				p.FailedAt, p.NextTry = now, now.Add(time.Second)
			case i > 1:
				p.Behind = first
			}
			if !yield(p, nil) {
				return
			}
			id = id.Next()
		}
	}
}

func TestPendingListShowsFailuresFirstAndReportsTruncation(t *testing.T) {
	t.Parallel()
	now := time.Now()
	list, err := listPending(pendingRecords(500, now), now)
	if err != nil || !list.All || list.Failed != 2 || len(list.Rows) != 3 {
		t.Fatalf("%+v, %v", list, err)
	}
	if rows := list.Rows; rows[0].Behind != 497 || rows[0].Wait != 1000 || !rows[1].Failed || rows[2].Failed {
		t.Errorf("the rows are %+v", rows)
	}
	if list, _ := listPending(pendingRecords(maxPendingScanned+1, now), now); list.All || list.Read != maxPendingScanned {
		t.Errorf("of a long list %d were read, all: %t", list.Read, list.All)
	}
	failing := func(yield func(runtime.PendingRecord, error) bool) {
		yield(runtime.PendingRecord{}, errors.New("unavailable"))
	}
	if _, err := listPending(failing, now); err == nil {
		t.Error("an error passes for an empty list")
	}
}

func TestConsumerPendingCountComesFromRedis(t *testing.T) {
	t.Parallel()
	own := []consumerStatus{{Name: "member-ordered", Pending: -1}, {Pending: -1}} // the second one stands by
	if all := mergeConsumers(own, []consumerStatus{{Name: "member-ordered", Pending: 1}}); all[0].Pending != 1 || all[1].Pending != 0 {
		t.Errorf("the consumers are %+v", all)
	}
	if all := mergeConsumers(own, nil); all[0].Pending != -1 {
		t.Errorf("without a reply the consumers are %+v", all)
	}
}
