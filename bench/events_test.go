package main

import (
	"encoding/json"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/storage/block"
)

// The archive compresses GitHub's public events to 18% of their size. If the generated events
// compressed better, the benchmark results would be too optimistic.
func TestWebhooksAreLikeRealEvents(t *testing.T) {
	records, size, packed := make([]evtlog.Record, 500), 0, 0
	for n := range records {
		if !json.Valid([]byte(webhook(n))) {
			t.Fatalf("event %d is not JSON: %s", n, webhook(n))
		}
		records[n] = evtlog.Record{ID: recordID(n + 1), Fields: []evtlog.Field{evtlog.F(evtlog.DataField, webhook(n))}}
		size += len(webhook(n))
	}
	blocks, err := block.Encode(servedStream, evtlog.ID{}, records)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range blocks {
		packed += len(c.Data)
	}
	if average := size / len(records); average < 2000 || average > 2500 {
		t.Errorf("an event has %d bytes, want about 2 kB", average)
	}
	if left := float64(packed) / float64(size); left < 0.18 {
		t.Errorf("compression leaves %.2f of the events, want at least 0.18", left)
	}
}

func TestDelayEndsAtTheFirstArrivalWithTheEvent(t *testing.T) {
	at := func(ms int64) time.Time { return time.UnixMilli(ms) }
	got := delays([]arrival{{"b", at(1)}, {"c", at(2)}, {"d", at(3)}}, [][]arrival{{{"a", at(0)}, {"c", at(5)}, {"c", at(6)}, {"d", at(10)}}})
	want := []time.Duration{4 * time.Millisecond, 3 * time.Millisecond, 7 * time.Millisecond}
	if !slices.Equal(got, want) {
		t.Errorf("the delays are %v, want %v", got, want)
	}
}
