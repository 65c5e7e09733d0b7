package integration

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// This test kills Redis while a publisher, retention, consumers and a follower are running. They
// must back off between dials, keep their memory bounded, recover when Redis returns, and report
// each state change once.
func TestRedisOutageCausesFewDialsAndBoundedMemory(t *testing.T) {
	const consumers = 10
	down, long := soak(t, 5*time.Second)
	srv := redistest.Start(t, "--appendonly", "yes")
	watch := &stateWatch{}
	var dials atomic.Int64
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		dials.Add(1)
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	cfg := fixture.Process{
		Redis: runtime.Redis{URL: srv.URL(), Dialer: dial}, Node: 1, Observer: watch.observe,
		Streams: []runtime.StreamConfig{{Name: streamName, Retention: evtlog.KeepLast(100)}},
	}
	for i := range consumers {
		cfg.Consumers = append(cfg.Consumers, fixture.Consumer{
			Stream: streamName, Group: fmt.Sprintf("g%d", i), ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: func(context.Context, evtlog.Delivery) error { return nil },
		})
	}
	rt := start(t, cfg)
	following, cancel := context.WithCancel(context.Background())
	var follower sync.WaitGroup
	follower.Go(func() {
		for range rt.Stream(streamName).Follow(following, evtid.ID{}) {
		}
	})
	defer follower.Wait()
	defer cancel()
	log := rt.Stream(streamName)
	if _, err := log.Append(testContext(t), evtlog.F("v", "0")); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "a healthy start", func() bool { return rt.Health().OK() })
	components := countLeafComponents(rt.Health()) + 1 // the follower
	watch.reset()

	heap, began := heapInUse(), time.Now()
	dials.Store(0)
	srv.Kill()
	appended := make(chan error, 1)
	go func() { // so that the writer has something to do
		_, err := log.Append(testContext(t), evtlog.F("v", "1"))
		appended <- err
	}()
	wait.Pace(down)
	rate := float64(dials.Load()) / time.Since(began).Seconds() / float64(components)
	grown := heapInUse() - heap
	t.Logf("down for %s: %.2f dials per second and component (%d components), heap grew by %d KiB", down, rate, components, grown>>10)
	most := 5.0
	if long {
		most = 2 // a soak test gives the backoff time to grow
	}
	if rate > most {
		t.Errorf("%.2f dials per second and component", rate)
	}
	if grown > 8<<20 {
		t.Errorf("the heap grew by %d bytes", grown)
	}

	srv.Restart()
	wait.For(t, "every component to be ready", func() bool { return rt.Health().OK() })
	if err := <-appended; err != nil {
		t.Errorf("what was appended during the outage: %v", err)
	}
	watch.check(t)
}

// countLeafComponents counts the components that have no children in the supervision tree.
func countLeafComponents(h runtime.Health) (n int) {
	for i, c := range h.Components {
		if i+1 == len(h.Components) || !strings.HasPrefix(h.Components[i+1].Path, c.Path+"/") {
			n++
		}
	}
	return n
}

// stateWatch collects the changes of components' states.
type stateWatch struct {
	mu      sync.Mutex
	changes map[string][]notice.State
}

func (w *stateWatch) observe(e notice.Notice) {
	c, ok := e.(notice.StateChanged)
	if !ok {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if c.State == notice.Ready && len(w.changes[c.Component]) == 0 {
		return // the notice of the initial start may arrive after reset
	}
	if w.changes == nil {
		w.changes = map[string][]notice.State{}
	}
	w.changes[c.Component] = append(w.changes[c.Component], c.State)
}

func (w *stateWatch) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.changes = nil
}

func (w *stateWatch) allReady() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, states := range w.changes {
		if states[len(states)-1] != notice.Ready {
			return false
		}
	}
	return true
}

// check verifies that each affected component reported Degraded and then Ready, once each.
func (w *stateWatch) check(t *testing.T) {
	t.Helper()
	wait.For(t, "the events, which follow the change of health", w.allReady)
	w.mu.Lock()
	defer w.mu.Unlock()
	for component, states := range w.changes {
		if len(states) != 2 || states[0] != notice.Degraded || states[1] != notice.Ready {
			t.Errorf("%s went through %v in one outage", component, states)
		}
	}
	if len(w.changes) == 0 {
		t.Error("no component noticed the outage")
	}
}
