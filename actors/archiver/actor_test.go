package archiver

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

// run runs the components of an archiver until stop is called.
func run(t *testing.T, a *worker) (stop func()) {
	t.Helper()
	system := supervise.NewSystem(supervise.Config{})
	if err := system.Start(t.Context(), a.Spec(), a.CatchUp.Spec()); err != nil {
		t.Fatal(err)
	}
	stop = func() { _ = system.Stop(context.Background()) }
	t.Cleanup(stop)
	return stop
}

func TestBatchOfOneArchivesEachRecordImmediately(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	a := w.archiver(Config{Batch: 1, Interval: time.Hour}, nil)
	run(t, a)
	for n := 1; n <= 20; n++ {
		w.append(1)
		a.Notify(1)
		wait.For(t, "archived", func() bool { return len(w.archived()) == n })
	}
}

func TestFullBatchIsArchivedImmediately(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	a := w.archiver(Config{Batch: 50, Interval: time.Hour}, nil)
	run(t, a)
	if err := a.ArchiveAndTrim(t.Context()); err != nil { // waits for the first cycle to end
		t.Fatal(err)
	}
	for batches := range 3 {
		w.append(49)
		a.Notify(49)
		if a.main.Pending.Load() || len(w.archived()) != 50*batches {
			t.Fatalf("batch %d is archived before it is complete", batches)
		}
		w.append(1)
		a.Notify(1)
		wait.For(t, "the batch", func() bool { return len(w.archived()) == 50*(batches+1) })
	}
}

// Only one of two processes archives a stream. When that process stops, the other takes over.
func TestOnlyLeaseHolderArchives(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	cfg := Config{Batch: 1, Interval: 50 * time.Millisecond}
	first, second := w.archiver(cfg, nil), w.archiver(cfg, nil)
	stop := run(t, first)
	w.append(10)
	wait.For(t, "the first one archives", func() bool { return len(w.archived()) == 10 })
	run(t, second)
	w.append(10)
	wait.For(t, "the first one still archives", func() bool { return len(w.archived()) == 20 })
	if err := supervise.Ask[fullCycleRequest](t.Context(), second.main.Component.Load()); !errors.Is(err, evtlog.ErrStandby) {
		t.Fatalf("both work: %v", err)
	}
	stop()
	w.append(10)
	wait.For(t, "the second one takes over", func() bool { return len(w.archived()) == 30 })
	w.check()
}

// A group whose unread records were trimmed receives all records in order, and then returns to the
// main stream.
func TestLaggingGroupCatchesUp(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	const records = 3000
	w.append(records)
	w.newCountingGroup("g")
	run(t, w.archiver(Config{Keep: evtlog.KeepLast(100)}, nil))
	wait.For(t, "trimmed", func() bool { return len(w.inRedis()) == 100 })
	consumer, err := w.log.Group("g").NewReader(t.Context(), "m")
	if err != nil {
		t.Fatal(err)
	}
	defer consumer.Close()
	var last evtid.ID
	for n := 0; n < records; {
		records, err := consumer.ReadNew(100, time.Second)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range records {
			n++
			if e.ID != id(n) || !last.Less(e.ID) {
				t.Fatalf("record %d is %s, after %s", n, e.ID, last)
			}
			last = e.ID
			consumer.Ack(e.ID)
		}
	}
	wait.For(t, "the group returned", func() bool {
		lagging, err := w.log.CatchUp().LaggingGroups(t.Context())
		return err == nil && len(lagging) == 0
	})
	if got := events[notice.Lost](w); len(got) != 0 {
		t.Fatalf("%+v", got)
	}
}

// evtlog has created the group but runs no consumer, and other Redis clients do not read catch-up
// streams.
func TestLaggingGroupWithoutConsumerDegradesHealth(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	g := w.newCountingGroup("g")
	w.append(10)
	a := w.archiver(Config{Keep: evtlog.KeepLast(3), Interval: 10 * time.Millisecond}, nil)
	system := supervise.NewSystem(supervise.Config{})
	w.must(system.Start(t.Context(), a.Spec(), a.CatchUp.Spec()))
	defer func() { _ = system.Stop(context.Background()) }()
	degraded := func() bool {
		return slices.ContainsFunc(system.Tree(), func(n supervise.Node) bool {
			unattended, ok := errors.AsType[*redislog.UnattendedError](n.Err)
			return ok && unattended.Group == "g" && n.State == notice.Degraded
		})
	}
	wait.For(t, "a component that names the group", degraded)
	if g.read(1) != 1 {
		t.Fatal("the catch-up stream has no record")
	}
	wait.For(t, "its recovery", func() bool { return !degraded() })
}
