package redislog

import (
	"testing"

	"github.com/evtlog/evtlog/evtid"
)

func TestTrimBetweenTwoStepsLeavesNoHole(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 10)
	page, err := l.readRange(t.Context(), rangeQuery{
		command: "XRANGE", from: "-", to: "+", n: 100,
		then: []followUp{{command{"PING"}, func(_ any, err error) error {
			srv.Do("XTRIM", l.stream.Key(), "MAXLEN", "4")
			return err
		}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, recordIDs(page.records), 7, 8, 9, 10)
}

func TestSmallRecordsTakeOneRoundTrip(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 1500)
	if _, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 1); err != nil {
		t.Fatal(err)
	}
	steps := 0
	page, err := l.readRange(t.Context(), rangeQuery{
		command: "XRANGE", from: "-", to: "+", n: 1001,
		then: []followUp{{command{"PING"}, func(_ any, err error) error {
			steps++
			return err
		}}},
	})
	if err != nil || len(page.records) != 1001 || steps != 1 {
		t.Errorf("%d records in %d steps: %v", len(page.records), steps, err)
	}
}
