package runtime_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// Consumers without a configured name lease one, and reuse the same names after a restart.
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
			if _, err := log.Append(testContext(t), evtlog.F("n", fmt.Sprint(i%3))); err != nil {
				t.Fatal(err)
			}
		}
		if err := rt.Drain(testContext(t)); err != nil {
			t.Fatal(err)
		}
		if err := rt.Stop(testContext(t)); err != nil {
			t.Fatal(err)
		}
	}
	if l.count() != 60 {
		t.Errorf("%d deliveries, want 60", l.count())
	}
}

// Stop must wait for a slow handler and acknowledge its record, so that the record is not
// redelivered.
func TestStopWaitsForSlowHandler(t *testing.T) {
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
					// The handler runs for longer than MinIdle.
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
				if _, err := log.Append(testContext(t), evtlog.F("event", "scored")); err != nil {
					t.Fatal(err)
				}
			}
			for range workers {
				<-began
			}
			if err := rt.Stop(testContext(t)); err != nil {
				t.Fatal(err)
			}
			if l.count() != workers {
				t.Fatalf("%d handlers had returned when the stop was done, want %d", l.count(), workers)
			}
			again := start(t, cfg)
			if err := again.Drain(testContext(t)); err != nil {
				t.Fatal(err)
			}
			if s := again.Consumers()[0].Stats(); s.Delivered != 0 || s.Drained != 0 {
				t.Errorf("after the restart: %+v", s)
			}
		})
	}
}

func TestOrderedTakeoverAndSeekOnTheEmbeddedRedis(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	orders, stop := adasOrders(ctx)
	defer stop()
	g, cfg := orders.Group("g"), runtime.ConsumerConfig{Ordered: true, Workers: 4, Block: 50 * time.Millisecond}
	first := orPanic(g.Consume(ctx, func(context.Context, evtlog.Delivery) error { return evtlog.RetryAfter(time.Hour, nil) }, cfg))
	events := make(chan string, 10)
	standby := orPanic(g.Consume(ctx, evtlog.Typed(func(_ context.Context, _ evtlog.Delivery, event string) error {
		events <- event
		return nil
	}), cfg))
	for failures := range int64(2) {
		wait.For(t, "a failure", func() bool { return first.Stats().Failed > failures })
		if failures == 0 {
			orPanic(g.Seek(ctx, evtlog.ID{})) // it ends the backoff
		}
	}
	orPanic(0, first.Stop(ctx))
	orPanic(0, standby.Drain(ctx))
	if got := []string{<-events, <-events}; !slices.Equal(got, []string{"placed", "paid"}) {
		t.Errorf("the standby got %v", got)
	}
}

// commandHookConn is a connection that calls beforeWrite before it sends data that contains
// pattern.
type commandHookConn struct {
	net.Conn
	pattern     []byte
	beforeWrite func()
}

func (w commandHookConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, w.pattern) {
		w.beforeWrite()
	}
	return w.Conn.Write(b)
}

// Drain checks one group after another. If a handler appends to a stream that Drain has already
// checked, Drain must wait for the new record too.
func TestDrainWaitsForRecordsAppendedByHandlers(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	writer := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}, {Name: "q/made"}},
	})
	work := writer.Stream("q/s")
	made := writer.Stream("q/made")
	running, release, accept := make(chan struct{}), make(chan struct{}), make(chan struct{})
	live := openRedisLog(t, srv)
	// When Drain queries the group of q/s, let that group's handler append and finish first.
	finish := sync.OnceFunc(func() {
		close(release)
		wait.For(t, "q/s is done", func() bool { done, err := fixture.CaughtUp(testContext(t), live, "work"); return done && err == nil })
	})
	armed := false
	var mu sync.Mutex
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL(), Dialer: func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := (&net.Dialer{}).DialContext(ctx, network, addr)
			return commandHookConn{conn, []byte("GROUPS\r\n$16\r\nemq:{q}:stream:s\r\n"), func() {
				mu.Lock()
				defer mu.Unlock()
				if armed {
					finish()
				}
			}}, err
		}},
		Node: 1,
		Consumers: []fixture.Consumer{{
			Stream: "q/made", Group: "made", ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: func(ctx context.Context, _ evtlog.Delivery) error {
				select {
				case <-accept:
					return nil
				case <-ctx.Done():
					return context.Cause(ctx)
				}
			},
		}, {
			Stream: "q/s", Group: "work", ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: func(ctx context.Context, d evtlog.Delivery) error {
				close(running)
				<-release
				_, err := made.Append(ctx, evtlog.F("work", d.ID.String()))
				return err
			},
		}},
	})
	if _, err := work.Append(testContext(t)); err != nil {
		t.Fatal(err)
	}
	<-running
	mu.Lock()
	armed = true
	mu.Unlock()
	impatient, cancel := context.WithTimeout(testContext(t), time.Second)
	defer cancel()
	if err := rt.Drain(impatient); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("drained (%v) while a record of q/made is being handled", err)
	}
	close(accept)
	if err := rt.Drain(testContext(t)); err != nil {
		t.Error(err)
	}
}
