package runtime_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

func TestConsumeGivesUpWhileAnotherWaitsForRedis(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: sq}}})
	srv.Kill()
	errs, before := make(chan error, 2), len(rt.Health().Components)
	consume := func(ctx context.Context) {
		_, err := rt.Stream(sq).Group("g").Consume(ctx, new(recorder).handle, runtime.ConsumerConfig{})
		errs <- err
	}
	go consume(t.Context())
	wait.For(t, "the first call waits", func() bool { return len(rt.Health().Components) > before })
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	go consume(ended)
	if err := wait.Receive(t, "the second call", errs); !errors.Is(err, context.Canceled) {
		t.Errorf("Consume = %v", err)
	}
}

func TestPanicOfOneObserverHidesNothingFromOthers(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, runtime.Config{Observer: func(notice.Notice) { panic("observer") }})
	var seen atomic.Bool
	rt.Observe(func(notice.Notice) { seen.Store(len(rt.Health().Components) > 0) })
	if evtlogtest.Open(t, rt, runtime.StreamConfig{Name: sq}); !seen.Load() {
		t.Error("the second observer got no event")
	}
}

func TestHealthRecoversWhileAGroupStaysLate(t *testing.T) {
	t.Parallel()
	srv, store, _ := wroteAndStopped(t, 20)
	member := evtlogtest.Consume(t, readOnly(t, srv, nil).Group("g"), new(recorder).handle, runtime.ConsumerConfig{})
	if err := member.Stop(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
	store.SetHook(func(context.Context, archivetest.Step) error { return errors.New("away") })
	var degraded atomic.Bool
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: sq, Archive: store}},
		Observer: func(e notice.Notice) {
			if s, ok := e.(notice.StateChanged); ok && s.Component == "stream/q/s/late" && s.State == notice.Degraded {
				degraded.Store(true)
			}
		},
	})
	wait.For(t, "the outage is reported", degraded.Load)
	store.SetHook(nil)
	wait.For(t, "all are ready", func() bool { return rt.Health().OK() })
}
