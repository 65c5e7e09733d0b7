package runtime_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// seeking moves a group to the head of the log and calls a function once while its members
// are paused for that.
func seeking(t *testing.T, meanwhile func(rt *runtime.Runtime)) *runtime.Runtime {
	t.Helper()
	srv, arch, _ := wroteAndStopped(t, 3)
	var l recorder
	rt := consumes(t, srv, arch, &l, 3)
	var called atomic.Bool
	arch.SetHook(func(_ context.Context, step archivetest.Step) error {
		if step == archivetest.BeforeRead && called.CompareAndSwap(false, true) {
			meanwhile(rt)
		}
		return nil
	})
	if _, err := rt.Stream(sq).Group("g").Seek(bounded(t), evtid.ID{}); err != nil {
		t.Fatal(err)
	}
	return rt
}

// A group that was paused during a seek stays paused after it.
func TestPauseDuringASeekOutlivesIt(t *testing.T) {
	t.Parallel()
	rt := seeking(t, func(rt *runtime.Runtime) {
		if err := rt.Stream(sq).Group("g").Pause(bounded(t)); err != nil {
			t.Error(err)
		}
	})
	if s := rt.Consumers()[0].Stats(); !s.Paused {
		t.Error("the seek has ended the pause")
	}
	if err := rt.Stream(sq).Group("g").Resume(bounded(t)); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the member works again", func() bool { return rt.Health().OK() })
}

// The members stay paused until the seek has ended, also if Resume is called or another seek
// ends meanwhile.
func TestMembersStayPausedDuringASeek(t *testing.T) {
	t.Parallel()
	rt := seeking(t, func(rt *runtime.Runtime) {
		if err := rt.Stream(sq).Group("g").Resume(bounded(t)); err != nil {
			t.Error(err)
		}
		if s := rt.Consumers()[0].Stats(); !s.Paused {
			t.Error("Resume has ended the pause of the seek")
		}
		if _, err := rt.Stream(sq).Group("g").Seek(bounded(t), evtid.Max); err != nil {
			t.Error(err)
		}
		if s := rt.Consumers()[0].Stats(); !s.Paused {
			t.Error("another seek has ended the pause of the first")
		}
	})
	wait.For(t, "the member works again", func() bool { return rt.Health().OK() && !rt.Consumers()[0].Stats().Paused })
}

// atWork starts a runtime with a member whose handler runs until the test ends.
func atWork(t *testing.T) *runtime.Runtime {
	t.Helper()
	running, release := make(chan struct{}), make(chan struct{})
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: redistest.Start(t).URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}},
		Consumers: []fixture.Consumer{{
			Stream: "q/s", Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: func(context.Context, evtlog.Delivery) error {
				close(running)
				<-release
				return nil
			},
		}},
	})
	t.Cleanup(func() { close(release) })
	log := rt.Stream("q/s")
	appendN(t, log, 1)
	<-running
	return rt
}

// Pause fails if Resume is called before the members have paused.
func TestResumeEndsAPauseThatWaits(t *testing.T) {
	t.Parallel()
	rt := atWork(t)
	paused := make(chan error, 1)
	go func() { paused <- rt.Stream(sq).Group("g").Pause(bounded(t)) }()
	wait.For(t, "Pause to return", func() bool {
		if err := rt.Stream(sq).Group("g").Resume(bounded(t)); err != nil {
			t.Fatal(err)
		}
		return len(paused) > 0
	})
	if err := <-paused; !strings.Contains(fmt.Sprint(err), "resumed") {
		t.Errorf("Pause: %v", err)
	}
}

// A pause that is set in Redis holds in every process, and ends the same way.
func TestPauseEverywhere(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: "q/s"}},
		Consumers: []fixture.Consumer{{Stream: "q/s", Group: "g", Handler: func(context.Context, evtlog.Delivery) error { return nil }}},
	})
	client, err := redislog.Open(t.Context(), redislog.Config{URL: srv.URL()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for _, paused := range []bool{true, false} {
		if err := client.Log("q/s").SetPaused(t.Context(), "g", paused); err != nil {
			t.Fatal(err)
		}
		wait.For(t, "the consumer to follow", func() bool { return rt.Consumers()[0].Stats().Paused == paused })
	}
	if err := client.Log("q/s").SetPaused(t.Context(), "absent", true); !errors.Is(err, evtlog.ErrNoGroup) {
		t.Errorf("a group that is not there: %v", err)
	}
}
