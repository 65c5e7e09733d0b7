package entity_test

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/redis/testclock"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

var finishedBell = bell{Rang: true}

func keepFor(keep time.Duration) bellConfig {
	return bellConfig{Finished: func(b bell) bool { return b.Rang }, KeepFinished: keep}
}

// finishingBells runs bells on a test clock. start opens the runtime of each new process.
type finishingBells struct {
	*bells
	start  func(context.Context) (*runtime.Runtime, error)
	config runtime.StreamConfig
}

// startFinishing gives each process a new, empty Redis.
func startFinishing(t *testing.T, durability runtime.Durability, cfg bellConfig) *finishingBells {
	t.Helper()
	b := &finishingBells{bells: &bells{t: t, clock: testclock.New()}, config: runtime.StreamConfig{Archive: withBucket(t), Durability: durability}}
	b.start = func(ctx context.Context) (*runtime.Runtime, error) {
		srv, cfg := startClockedRedis(t), quietConfig()
		srv.SetClock(b.clock.Now)
		cfg.Redis.URL = srv.URL()
		return runtime.Start(ctx, cfg)
	}
	b.restart(cfg)
	return b
}

func startFinishingInDirectory(t *testing.T, cfg bellConfig) *finishingBells {
	t.Helper()
	b, dir := &finishingBells{bells: &bells{t: t, clock: testclock.New()}}, t.TempDir()
	b.start = func(ctx context.Context) (*runtime.Runtime, error) { return embedded.Start(ctx, dir, quietConfig()) }
	b.restart(cfg)
	return b
}

func (b *finishingBells) restart(cfg bellConfig) {
	t, clock := b.t, b.clock
	t.Helper()
	if b.rt != nil {
		check(t, b.rt.Stop(wait.Context(t)))
	}
	rt, err := b.start(testclock.With(wait.Context(t), clock))
	check(t, err)
	t.Cleanup(func() { _ = rt.Stop(wait.Context(t)) })
	b.bells = openBells(t, rt, b.config, cfg)
	b.clock = clock
}

// wantKeysAfter advances the clock, and compares the keys that still have records.
func (b *finishingBells) wantKeysAfter(d time.Duration, want ...string) {
	b.t.Helper()
	check(b.t, b.clock.Advance(wait.Context(b.t), d))
	b.drain()
	var keys []string
	for _, r := range evtlogtest.Records(b.t, b.stream) {
		keys = append(keys, r.Key())
	}
	slices.Sort(keys)
	if got := slices.Compact(keys); !slices.Equal(got, want) {
		b.t.Fatalf("the stream has the keys %v, want %v (delay: %v)", got, want, b.delay())
	}
}

// delay returns what the health report says about removals.
func (b *finishingBells) delay() error {
	for _, c := range b.rt.Health().Components {
		if c.Path == "stream/"+streamName+"/removal" {
			return c.Err
		}
	}
	return nil
}

// consume runs a consumer of the group "mail" until it has nothing left to do.
func (b *finishingBells) consume(handler evtlog.Handler) {
	b.t.Helper()
	c := evtlogtest.Consume(b.t, b.stream.Group("mail"), handler, runtime.ConsumerConfig{})
	check(b.t, c.Drain(wait.Context(b.t)))
	check(b.t, c.Stop(wait.Context(b.t)))
}

func acceptAll(context.Context, evtlog.Delivery) error { return nil }

func TestFinishedKeyIsKeptFromItsLastRecord(t *testing.T) {
	t.Parallel()
	b := startFinishing(t, runtime.Batch(10_000), keepFor(10*day))
	for _, key := range []string{"done", "reopened", "touched"} {
		b.set(key, finishedBell)
	}
	b.set("timer", bell{Rang: true, At: b.rt.Now().Add(15 * day)})
	b.wantKeysAfter(9*day, "done", "reopened", "timer", "touched")
	b.set("reopened", bell{})
	b.set("touched", finishedBell)
	b.wantKeysAfter(2*day, "reopened", "timer", "touched")
	b.wantKeysAfter(9*day, "reopened", "timer")
	b.set("done", bell{})
	b.wantKeysAfter(11*day, "done", "reopened")
	if stats := b.stats(); stats.Removed != 3 || stats.Deadlines != 0 {
		t.Errorf("the counters are %+v, want 3 removed keys and no deadline", stats)
	}
}

func TestFinishedKeyWaitsForGroupsAndDeadLetters(t *testing.T) {
	t.Parallel()
	cfg := keepFor(day)
	for name, start := range map[string]func(*testing.T) *finishingBells{
		"directory": func(t *testing.T) *finishingBells { return startFinishingInDirectory(t, cfg) },
		"Redis":     func(t *testing.T) *finishingBells { return startFinishing(t, runtime.Commit, cfg) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := start(t)
			b.set("failed", bell{Label: "only the first record fails"})
			failing := evtlogtest.Records(t, b.stream)[0].ID
			b.set("failed", finishedBell)
			b.set("handled", finishedBell)
			b.consume(func(_ context.Context, d evtlog.Delivery) error {
				if d.ID == failing {
					return evtlog.Dead("declined")
				}
				return nil
			})
			b.set("reopened", finishedBell)
			b.set("unread", finishedBell)

			b.restart(cfg)
			b.wantKeysAfter(2*day, "failed", "reopened", "unread")
			letter := evtlogtest.Records(t, b.stream.Dead())[0].ID
			wantErrorContaining(t, b.delay(), fmt.Sprintf("the removal of 3 keys is delayed: group mail has not handled the records of 2 keys, and dead letters are open for 1 key (such as %s of group mail)", letter))

			check(t, second(b.stream.Group("mail").RetryAll(wait.Context(t))))
			b.wantKeysAfter(0, "failed", "reopened", "unread")
			b.restart(cfg) // restores the retried record as a pending one
			b.wantKeysAfter(0, "failed", "reopened", "unread")
			if stats := b.stats(); stats.RemovalsDelayed != 3 {
				t.Errorf("%d removals are delayed, want 3", stats.RemovalsDelayed)
			}

			b.set("reopened", bell{}) // after the key was found finished
			b.consume(acceptAll)
			b.wantKeysAfter(0, "reopened")
			b.wantKeysAfter(2*day, "reopened")
			if stats := b.stats(); stats.RemovalsDelayed != 0 {
				t.Errorf("%d removals are delayed, want none", stats.RemovalsDelayed)
			}
		})
	}
}

func TestFinishedKeyWaitsForADelayedGroup(t *testing.T) {
	t.Parallel()
	b := startFinishing(t, runtime.Commit, keepFor(day))
	evtlogtest.Consume(t, b.stream.Group("survey"), acceptAll, runtime.ConsumerConfig{Delay: 5 * day})
	b.set("ada", finishedBell)
	b.wantKeysAfter(4*day, "ada")
	b.wantKeysAfter(2 * day)
}

func TestNeedsIncludeGroupsOfOtherClientsAndLostGroups(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	b := &finishingBells{bells: startBells(t, startRuntime(t, srv.URL(), commitTo(evtlogtest.NewArchive())), bellConfig{})}
	b.consume(acceptAll)
	b.set("ada", finishedBell)
	check(t, b.stream.ArchiveAndTrim(wait.Context(t)))
	id, key := evtlogtest.Records(t, b.stream)[0].ID, b.stream.Name().Key()
	for _, step := range []struct {
		command []string
		want    string
	}{
		{[]string{"XGROUP", "CREATE", key, "python", "0"}, "map[mail:1 python:1]"},
		{[]string{"XREADGROUP", "GROUP", "python", "worker", "STREAMS", key, ">"}, "map[mail:1 python:1]"},
		{[]string{"XACK", key, "python", id.Entry()}, "map[mail:1]"},
		{[]string{"XGROUP", "DESTROY", key, "mail"}, "map[mail:1]"},
		{[]string{"FLUSHALL"}, "map[mail:1]"},
	} {
		srv.Do(step.command...)
		needs, err := runtime.Unstable{}.Needs(wait.Context(t), b.stream)
		check(t, err)
		if got := fmt.Sprint(needs.Unhandled([]evtlog.ID{id})); got != step.want {
			t.Fatalf("after %v, the unhandled records are %s, want %s", step.command, got, step.want)
		}
	}
}

func TestNewOrShorterKeepFinishedWaitsForADay(t *testing.T) {
	t.Parallel()
	b := startFinishing(t, runtime.Commit, bellConfig{})
	b.set("ada", finishedBell)
	b.wantKeysAfter(20*day, "ada")

	b.restart(keepFor(30 * time.Hour))
	b.wantKeysAfter(23*time.Hour, "ada")
	wantErrorContaining(t, b.delay(), "the removal of 1 key is delayed: a new or shorter KeepFinished of 30h")
	b.restart(keepFor(30 * day))
	b.wantKeysAfter(2*day, "ada")

	b.restart(keepFor(10 * day))
	b.wantKeysAfter(23*time.Hour, "ada")
	b.restart(keepFor(10 * day))
	b.wantKeysAfter(2 * time.Hour)
}

func TestDrainRemovesFinishedKeysWithoutATestClock(t *testing.T) {
	t.Parallel()
	b, dir := &finishingBells{bells: &bells{t: t, clock: testclock.New()}}, t.TempDir()
	b.start = func(ctx context.Context) (*runtime.Runtime, error) { return embedded.Start(ctx, dir, quietConfig()) }
	check(t, b.clock.Advance(t.Context(), -3*day))
	b.restart(keepFor(day))
	b.set("ada", finishedBell)

	b.clock = nil
	b.restart(keepFor(day))
	b.drain()
	if left := evtlogtest.Records(t, b.stream); len(left) != 0 {
		t.Errorf("the records %v are left (delay: %v)", left, b.delay())
	}
}

func TestKeepFinishedIsNewAgainAfterARollback(t *testing.T) {
	t.Parallel()
	b := startFinishing(t, runtime.Commit, keepFor(day))
	b.set("ada", finishedBell)
	b.restart(bellConfig{})
	b.wantKeysAfter(3*day, "ada")

	b.restart(keepFor(day))
	b.wantKeysAfter(23*time.Hour, "ada")
	b.wantKeysAfter(2 * time.Hour)
}

func TestFinishedKeySavesNoSnapshotAfterALoadFromTheBucket(t *testing.T) {
	t.Parallel()
	cfg := keepFor(10 * day)
	b := startFinishingInDirectory(t, cfg)
	b.set("done", finishedBell)
	b.set("open", bell{})
	b.wantKeysAfter(3*day, "done", "open")
	b.restart(cfg)
	for _, key := range []string{"done", "open"} {
		_, _, err := b.State(wait.Context(t), key)
		check(t, err)
	}
	files, err := filepath.Glob(filepath.Join(b.rt.DataDirectory(), "snapshots", "*", "*"))
	check(t, err)
	if len(files) != 1 {
		t.Errorf("the snapshots are %v, want only that of the open key", files)
	}
}

func TestFinishedKeyOutlivesTheDeadlineOfAnotherRelease(t *testing.T) {
	t.Parallel()
	b := startFinishing(t, runtime.Commit, bellConfig{})
	b.set("ada", bell{Rang: true, At: b.rt.Now().Add(10 * day)})
	check(t, b.stream.Close(wait.Context(t)))

	withoutDeadlines := withBells(keepFor(2 * day))
	withoutDeadlines.Deadline, withoutDeadlines.OnDeadline = nil, nil
	b.config.Name = streamName
	b.stream = evtlogtest.Open(t, b.rt, b.config)
	b.Entities = evtlogtest.Entities(t, b.stream, withoutDeadlines)
	b.set("bob", finishedBell)
	b.wantKeysAfter(11*day, "ada")
	b.wantKeysAfter(2 * day)
}

func TestStartRejectsUnsafeRemovalSettings(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, quietConfig())
	plain := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: streamName, Archive: evtlogtest.NewArchive()})
	expiring := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "bank/expiring", Archive: evtlogtest.NewArchive(), Expire: day})
	for want, cfg := range map[string]bellConfig{
		"required when KeepFinished is set": {KeepFinished: day},
		"must be at least 24h":              keepFor(30 * time.Minute),
		"requires a bucket":                 keepFor(day),
	} {
		wantErrorContaining(t, second(entity.Start(t.Context(), plain, withBells(cfg))), want)
	}
	wantErrorContaining(t, second(entity.Start(t.Context(), expiring, withBells(bellConfig{}))), "leave Expire zero")
}

func TestExpireCannotBeSetOnAStreamOfEntities(t *testing.T) {
	t.Parallel()
	ctx, store := wait.Context(t), evtlogtest.NewArchive()
	b := openBells(t, evtlogtest.Start(t, quietConfig()), commitTo(store), bellConfig{})
	b.set("ada", bell{})
	check(t, b.stream.Close(ctx))

	wantErrorContaining(t, second(b.rt.Open(ctx, runtime.StreamConfig{Name: streamName, Archive: store, Expire: day})), "leave Expire zero")
	admin := evtlogtest.Open(t, b.rt, runtime.StreamConfig{Name: streamName, Archive: store, ReadOnly: true}).Admin()
	wantErrorContaining(t, admin.ChangeSettings(ctx, runtime.Settings{Expire: day}), "leave Expire zero")
	check(t, admin.UnmarkEntities(ctx))
	check(t, admin.ChangeSettings(ctx, runtime.Settings{Expire: day}))
}
