package runtime_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// Members without a name, with several workers each, share the work; after a
// restart they have the same names.
func TestConsumersWithoutANameShareTheWork(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	var l recorder
	consumer := fixture.Consumer{
		Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Block: 50 * time.Millisecond, Workers: 2},
		Handler: l.handle,
	}
	cfg := fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}},
		Consumers: []fixture.Consumer{consumer, consumer},
	}
	for range 3 {
		rt := start(t, cfg)
		names := map[string]bool{}
		for _, c := range rt.Consumers() {
			names[c.Stats().Member] = true
		}
		if len(names) != 2 || !names["member-1"] || !names["member-2"] {
			t.Errorf("names = %v", names)
		}
		log := rt.Stream("q/s")
		for i := range 20 {
			if _, err := log.Append(bounded(t), evtlog.F("n", fmt.Sprint(i%3))); err != nil {
				t.Fatal(err)
			}
		}
		if err := rt.Drain(bounded(t)); err != nil {
			t.Fatal(err)
		}
		if err := rt.Stop(bounded(t)); err != nil {
			t.Fatal(err)
		}
	}
	if l.count() != 60 {
		t.Errorf("%d deliveries, want 60", l.count())
	}
}

// A stop, as on SIGTERM, that comes while a handler takes its time: the entry is
// acknowledged, and not delivered again.
func TestStopWhileAHandlerTakesItsTime(t *testing.T) {
	t.Parallel()
	for name, workers := range map[string]int{"one worker": 1, "three workers": 3} {
		t.Run(name, func(t *testing.T) {
			srv := redistest.Start(t)
			began := make(chan struct{}, 10)
			var l recorder
			cfg := fixture.Process{
				Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}},
				Consumers: []fixture.Consumer{{
					Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m", Workers: workers, MinIdle: 600 * time.Millisecond},
					// shorter than the handler
					Handler: func(ctx context.Context, d evtlog.Delivery) error {
						began <- struct{}{}
						wait.Pace(1500 * time.Millisecond)
						return l.handle(ctx, d)
					},
				}},
			}
			rt := start(t, cfg)
			log := rt.Stream("q/s")
			for range workers {
				if _, err := log.Append(bounded(t), evtlog.F("event", "scored")); err != nil {
					t.Fatal(err)
				}
			}
			for range workers {
				<-began
			}
			if err := rt.Stop(bounded(t)); err != nil {
				t.Fatal(err)
			}
			if l.count() != workers {
				t.Fatalf("%d handlers had returned when the stop was done, want %d", l.count(), workers)
			}
			again := start(t, cfg)
			if err := again.Drain(bounded(t)); err != nil {
				t.Fatal(err)
			}
			if s := again.Consumers()[0].Stats(); s.Delivered != 0 || s.Drained != 0 {
				t.Errorf("after the restart: %+v", s)
			}
		})
	}
}
