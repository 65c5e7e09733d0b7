package runtime_test

import (
	"context"
	"errors"
	"iter"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// subscribers is the server's reply to how many connections subscribe to the
// queue's channel, in its own form.
func subscribers(srv *redistest.Server, queue string) string {
	return srv.Do("PUBLISH", "emq:{"+queue+"}:events", "x")
}

// TestSubscriptionsEndWithTheRuntime ranges under a context that never ends.
func TestSubscriptionsEndWithTheRuntime(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}})
	events, err := rt.Subscribe(context.Background(), "q")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := rt.Subscribe(context.Background(), "q"); err != nil {
		t.Fatal(err)
	}
	heard, ended := make(chan string, 1), make(chan error, 1)
	go func() {
		var last error
		for a, err := range events {
			if last = err; err == nil {
				heard <- a.Event
			}
		}
		ended <- last
	}()
	if _, err := rt.Publish(bounded(t), "q", evtlog.Announcement{Event: "tick", Job: job}); err != nil {
		t.Fatal(err)
	}
	if got := <-heard; got != "tick" {
		t.Errorf("heard %q", got)
	}
	if err := rt.Stop(bounded(t)); err != nil {
		t.Fatal(err)
	}
	if err := wait.Receive(t, "the end of the subscription", ended); err != nil {
		t.Errorf("it ended with %v", err)
	}
	wait.For(t, "the end of both subscriptions, with and without a loop over it", func() bool { return subscribers(srv, "q") == ":0" })
}

// A subscription without a loop over it is closed when its context ends.
func TestSubscriptionWithoutALoopEndsWithItsContext(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}})
	ctx, cancel := context.WithCancel(bounded(t))
	events, err := rt.Subscribe(ctx, "q")
	if err != nil {
		t.Fatal(err)
	}
	if got := subscribers(srv, "q"); got != ":1" {
		t.Fatalf("%s subscribers", got)
	}
	cancel()
	wait.For(t, "the end of the subscription", func() bool { return subscribers(srv, "q") == ":0" })
	for a, err := range events {
		t.Errorf("it yielded %+v, %v", a, err)
	}
}

func TestAnnouncementThatDoesNotParseHasItsName(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}})
	events, err := rt.Subscribe(bounded(t), "q")
	if err != nil {
		t.Fatal(err)
	}
	next, stop := iter.Pull2(events)
	defer stop()
	for payload, want := range map[string]string{
		`{"event":"progress","progress":50}`:                    "progress",
		`{"event":"failed","say "hi"":"x"}`:                     "failed",
		`{"event":"scored","evt":"EVT0KHTOWnGLuC","prev":"41"}`: "scored",
		`{"event":"a\/b","n":1}`:                                "a/b",
		`{"event":"a\x"}`:                                       `a\x`,
		`no name`:                                               "",
	} {
		srv.Do("PUBLISH", "emq:{q}:events", payload)
		if a, err, _ := next(); err == nil || a.Event != want {
			t.Errorf("%s: %+v, %v; want the name %q and an error", payload, a, err, want)
		}
	}
}

func TestPublishRejectsPrevWithoutID(t *testing.T) {
	t.Parallel()
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: redistest.Start(t).URL()}})
	_, err := rt.Publish(bounded(t), "q", evtlog.Announcement{Event: "tick", Job: job, Prev: evtid.Max})
	if !errors.Is(err, evtlog.ErrBadField) {
		t.Errorf("got %v", err)
	}
}
