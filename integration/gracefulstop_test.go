package integration

import (
	"context"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// stopDuring stops a runtime while its handler does work, and then appends a record. It returns the
// server, and checks that the stop has archived both records.
func stopDuring(t *testing.T, deadline, work time.Duration) *redistest.Server {
	t.Helper()
	srv, store, began := redistest.Start(t), openVolume(t), make(chan *runtime.Stream)
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: streamName, Archive: store}},
		Consumers: []fixture.Consumer{{Stream: streamName, Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "first", MinIdle: time.Hour}, Handler: func(ctx context.Context, _ evtlog.Delivery) error {
			log := <-began
			interrupted := supervise.Wait(ctx, work)
			if _, err := log.Append(t.Context(), evtlog.F("v", "second")); err != nil {
				t.Error(err)
			}
			return interrupted
		}}},
	})
	appendAndSweep(t, rt.Stream(streamName), 1, "first")
	began <- rt.Stream(streamName)
	ctx, cancel := context.WithTimeout(t.Context(), deadline)
	defer cancel()
	if err := rt.Stop(ctx); err != nil {
		t.Fatal(err)
	}
	last, _ := client(t, srv).Last(t.Context())
	if w, err := store.Watermark(t.Context(), streamName); err != nil || w != last {
		t.Errorf("archived up to %s, %v; want %s", w, err, last)
	}
	return srv
}

func TestStopLetsAHandlerFinish(t *testing.T) {
	t.Parallel()
	if got := pending(stopDuring(t, wait.Timeout, 3*time.Second)); got != nothingPending {
		t.Errorf("pending: %s", got)
	}
}

func TestInterruptedRecordIsReleasedAndLosesNoAttempt(t *testing.T) {
	t.Parallel()
	// From this deadline on, an interrupted handler has a whole second to return.
	srv := stopDuring(t, 12500*time.Millisecond, time.Hour)
	drainAll(t, startConsumer(t, srv, fixture.Consumer{ConsumerConfig: runtime.ConsumerConfig{Name: "second", MinIdle: time.Hour}, Handler: func(_ context.Context, d evtlog.Delivery) error {
		if d.Attempts != 1 {
			t.Errorf("%v comes as attempt %d", d.Fields, d.Attempts)
		}
		return nil
	}}, nil))
}
