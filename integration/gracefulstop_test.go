package integration

import (
	"context"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// stopDuring stops a runtime while its handler runs. The handler appends a record after the stop has begun.
// If interrupt is true, the handler's context is cancelled first. stopDuring returns the server,
// and checks that the stop has archived both records.
func stopDuring(t *testing.T, interrupt bool) *redistest.Server {
	t.Helper()
	srv, store, began := redistest.Start(t), openArchiveFile(t), make(chan *runtime.Stream)
	work := 3 * time.Second
	if interrupt {
		work = time.Hour
	}
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: streamName, Archive: store, Durability: runtime.Batch(10_000)}},
		Consumers: []fixture.Consumer{{Stream: streamName, Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "first"}, Handler: func(ctx context.Context, _ evtlog.Delivery) error {
			log := <-began
			interrupted := supervise.Wait(ctx, work)
			if _, err := log.Append(t.Context(), evtlog.F("v", "second")); err != nil {
				t.Error(err)
			}
			return interrupted
		}}},
	})
	appendAndArchive(t, rt.Stream(streamName), 1, "first")
	began <- rt.Stream(streamName)
	if interrupt {
		// Cancelling Stop's context interrupts the handler, as the end of its grace period would.
		// The stop itself continues until the context's deadline.
		ctx, cancel := context.WithCancel(wait.Context(t))
		cancel()
		_ = rt.Consumers()[0].Stop(ctx)
	}
	stop(t, rt)
	last, _ := openRedisLog(t, srv).Last(t.Context())
	if w, err := store.Watermark(t.Context(), streamName); err != nil || w != last {
		t.Errorf("archived up to %s, %v; want %s", w, err, last)
	}
	return srv
}

func TestStopLetsAHandlerFinish(t *testing.T) {
	t.Parallel()
	if got := pending(stopDuring(t, false)); got != nothingPending {
		t.Errorf("pending: %s", got)
	}
}

func TestInterruptedRecordIsReleasedAndLosesNoAttempt(t *testing.T) {
	t.Parallel()
	srv := stopDuring(t, true)
	drainAll(t, startConsumer(t, srv, fixture.Consumer{ConsumerConfig: runtime.ConsumerConfig{Name: "second", MinIdle: time.Hour}, Handler: func(_ context.Context, d evtlog.Delivery) error {
		if d.Attempts != 1 {
			t.Errorf("%v comes as attempt %d", d.Fields, d.Attempts)
		}
		return nil
	}}, nil))
}
