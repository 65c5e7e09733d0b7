package entity_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// oldRelease finds no deadline in any bell, whereas the default release does.
func oldRelease(version string) bellConfig {
	return bellConfig{Version: version, Deadline: func(bell) time.Time { return time.Time{} }}
}

func (b *bells) stop() { check(b.t, b.rt.Stop(wait.Context(b.t))) }

func TestAnOldSchedulerKeepsTheTimersOfANewRelease(t *testing.T) {
	t.Parallel()
	srv, stream := startClockedRedis(t), commitTo(evtlogtest.NewArchive())
	// Both releases have one label, so no scan can find a timer that the old release has dropped.
	old, next := deployBells(t, srv, stream, oldRelease("1")), deployBells(t, srv, stream, bellConfig{Version: "1"})
	due := bell{At: next.inAnHour()}
	next.set("ada", due)
	next.set("bob", due)
	next.stop()
	old.set("bob", due)
	old.passTwoHours()
	old.wantRings("ada", 0)
	_, err := old.stream.AppendBatch(runtime.ForceAppend(wait.Context(t)), slices.Repeat([][]evtlog.Field{{evtlog.F("n", "1")}}, 10_000)...)
	check(t, err)
	wait.For(t, "a checkpoint", func() bool { return hasCheckpoint(t, stream.Archive) })
	if calls := old.stats().Accepted; calls != 1+2 {
		t.Errorf("one command and two unknown timers have caused %d calls", calls)
	}
	old.stop()

	next = deployBells(t, srv, stream, bellConfig{Version: "1"})
	next.wantRings("ada", 1)
	next.wantRings("bob", 1)
}

func TestEachNewVersionEvaluatesTheExistingKeysOnce(t *testing.T) {
	t.Parallel()
	srv, stream := startClockedRedis(t), commitTo(evtlogtest.NewArchive())
	for i, key := range []string{"before the deployment", "during the rollback"} {
		old := deployBells(t, srv, stream, oldRelease("old"))
		old.set(key, bell{At: longAgo})
		old.wantRings(key, 0)
		old.stop()

		next := connectBells(t, srv, stream)
		wait.For(t, "the evaluation", func() bool {
			return next.stats().Evaluated == int64(i+1) && !next.stats().Evaluating
		})
		next.wantRings(key, 1)
		next.stop()

		restarted := connectBells(t, srv, stream)
		restarted.drain()
		if stats := restarted.stats(); stats.Evaluated != 0 {
			t.Errorf("a restart of the same version gives %+v", stats)
		}
		restarted.stop()
	}
}

func TestTheAppendsOfOlderReleasesAreEvaluated(t *testing.T) {
	t.Parallel()
	for name, stream := range map[string]runtime.StreamConfig{"no archive": {}, "archive": commitTo(evtlogtest.NewArchive())} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			srv := startClockedRedis(t)
			next := connectBells(t, srv, stream)
			next.set("ada", bell{})
			next.drain()
			due := bell{At: next.inAnHour()}
			deployBells(t, srv, stream, oldRelease("old")).set("ada", due)
			withoutDeadline := evtlogtest.Entities(t, startRuntime(t, srv.URL(), stream).Stream(streamName), bellConfig{Apply: withBells(bellConfig{}).Apply})
			check(t, second(withoutDeadline.Do(wait.Context(t), "bob", setBell(due))))
			for want := range 2 {
				next.wantRings("ada", want)
				next.wantRings("bob", want)
				next.passTwoHours()
			}
		})
	}
}

func TestAScanPassesAKeyThatCannotBeRebuilt(t *testing.T) {
	t.Parallel()
	srv, stream := startClockedRedis(t), commitTo(evtlogtest.NewArchive())
	misnumbered := startRuntime(t, srv.URL(), stream).Stream(streamName).Key("ada")
	check(t, second(misnumbered.Append(wait.Context(t), evtlog.F("seq", "0"), evtlog.F("data", "{}"))))
	old := deployBells(t, srv, stream, oldRelease("old"))
	old.set("bob", bell{At: longAgo})
	old.stop()
	connectBells(t, srv, stream).wantRings("bob", 1)
}

func TestAnEvaluationEvictsNoEntityThatIsInUse(t *testing.T) {
	t.Parallel()
	srv, stream := startClockedRedis(t), commitTo(evtlogtest.NewArchive())
	next := startProcess(t, srv.URL(), stream, config{
		MaxActive: 2, Deadline: func(account) time.Time { return time.Time{} }, OnDeadline: func(account, time.Time) []event { return nil },
	})
	next.do("hot", deposit(1))
	old := startProcess(t, srv.URL(), stream, config{})
	const cold = 5
	for key := range cold {
		old.do(fmt.Sprint(key), deposit(1))
	}
	check(t, next.rt.Drain(wait.Context(t)))
	next.wantBalance("hot", 1)
	if n := next.applied.Load(); n != 1+cold {
		t.Errorf("%d events were applied, want each of the %d once", n, 1+cold)
	}
}
