package recipes

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
)

func TestClosedCartsAreRemoved(t *testing.T) {
	t.Parallel()
	withBucket, err := history.New(evtlogtest.NewArchive(), history.Config{Bucket: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	rt := evtlogtest.Start(t, runtime.Config{})
	stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "shop/carts", Archive: withBucket})

	config := cartConfig
	config.Finished = func(c Cart) bool { return c.Closed }
	config.KeepFinished = 30 * 24 * time.Hour

	carts := evtlogtest.Entities(t, stream, config)
	for key, event := range map[string]CartEvent{"open": ItemAdded{Item: "tea"}, "closed": CheckedOut{Customer: "ada"}} {
		if _, err := carts.Do(t.Context(), key, func(Cart) ([]CartEvent, error) { return []CartEvent{event}, nil }); err != nil {
			t.Fatal(err)
		}
	}

	evtlogtest.Age(t, rt, 32*24*time.Hour)
	evtlogtest.Drain(t, rt) // removes the finished carts

	if records := evtlogtest.Records(t, stream); len(records) != 1 || records[0].Key() != "open" {
		t.Errorf("the stream contains %v, want only the open cart", records)
	}
}
