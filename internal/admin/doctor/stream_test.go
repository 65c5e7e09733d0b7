package doctor

import (
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

func TestStuckRecordIsNamed(t *testing.T) {
	id, err := evtid.Make(1_800_000_000_000, 1, 1)
	if err != nil {
		t.Fatal(err)
	}
	running := runtime.PendingRecord{Record: evtlog.Record{ID: id, Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, "ada")}}, Member: "m", Attempts: 3}
	failing := running
	failing.LastError, failing.FailedAt = "frozen", id.Time()
	waiting := runtime.PendingRecord{Record: evtlog.Record{ID: id.Next()}, Behind: id}
	old := runtime.Lag{Oldest: id, Behind: time.Hour}
	for name, c := range map[string]struct {
		lag     runtime.Lag
		pending []runtime.PendingRecord
		state   State
		text    string
	}{
		"at work":      {runtime.Lag{Oldest: id}, []runtime.PendingRecord{running}, OK, ""},
		"failing":      {runtime.Lag{Oldest: id}, []runtime.PendingRecord{failing}, Warning, `(key "ada") is stuck at attempt 3: "frozen"`},
		"blocks a key": {old, []runtime.PendingRecord{failing, waiting}, Warning, "records blocked behind it: 1"},
		"hanging":      {old, []runtime.PendingRecord{running}, OK, "consumer m has not finished record " + id.String() + ` (key "ada")`},
		"no member":    {old, nil, OK, "the next record is " + id.String()},
		"paused":       {runtime.Lag{Oldest: id, Behind: time.Hour, Paused: true}, nil, OK, "the group is paused"},
	} {
		var facts pendingFacts
		for _, p := range c.pending {
			facts.add(p, c.lag.Oldest)
		}
		d := addStuckRecord(Diagnosis{State: OK}, "q/s", c.lag, facts)
		if d.State != c.state || !strings.Contains(d.Detail, c.text) || c.text == "" && d.Detail != "" {
			t.Errorf("%s: %+v", name, d)
		}
	}
}
