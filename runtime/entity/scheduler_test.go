package entity_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"iter"
	"log"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/demo/devredis"
	"github.com/evtlog/evtlog/internal/redis/memredis"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/redis/testclock"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

// These tests observe the log instead of calling State, because any call fires an overdue deadline.

// bell is both the state of an entity and the event that replaces the state.
type bell struct {
	At    time.Time
	Every time.Duration
	Rang  bool
	Label string
}

type bellConfig = entity.Config[bell, bell]

func ringBell(b bell, now time.Time) []bell {
	if b.Every == 0 {
		return []bell{{Rang: true}}
	}
	return []bell{{Rang: true, At: now.Add(b.Every), Every: b.Every}}
}

func withBells(cfg bellConfig) bellConfig {
	cfg.Apply = func(state *bell, e bell) { *state = e }
	if cfg.Deadline == nil {
		cfg.Deadline = func(b bell) time.Time { return b.At }
	}
	if cfg.OnDeadline == nil {
		cfg.OnDeadline = ringBell
	}
	return cfg
}

func setBell(b bell) func(bell) ([]bell, error) {
	return func(bell) ([]bell, error) { return []bell{b}, nil }
}

// bells is a process whose entities are bells.
type bells struct {
	*entity.Entities[bell, bell]
	t      *testing.T
	rt     *runtime.Runtime
	stream *runtime.Stream
	clock  *testclock.Clock // nil unless connectBells has started the runtime
}

func openBells(t *testing.T, rt *runtime.Runtime, stream runtime.StreamConfig, cfg bellConfig) *bells {
	t.Helper()
	stream.Name = streamName
	evtlogtest.Open(t, rt, stream)
	return startBells(t, rt, cfg)
}

func startBells(t *testing.T, rt *runtime.Runtime, cfg bellConfig) *bells {
	t.Helper()
	s := rt.Stream(streamName)
	return &bells{Entities: evtlogtest.Entities(t, s, withBells(cfg)), t: t, rt: rt, stream: s}
}

// clockedRedis is a server for several runtimes, whose clock a test can advance.
type clockedRedis struct {
	*memredis.Server
	clock *testclock.Clock
}

func startClockedRedis(t *testing.T) clockedRedis {
	t.Helper()
	server, err := memredis.Start()
	check(t, err)
	t.Cleanup(server.Close)
	clock := testclock.New()
	server.SetClock(clock.Now)
	return clockedRedis{server, clock}
}

func connectBells(t *testing.T, srv clockedRedis, stream runtime.StreamConfig) *bells {
	t.Helper()
	return deployBells(t, srv, stream, bellConfig{})
}

func deployBells(t *testing.T, srv clockedRedis, stream runtime.StreamConfig, release bellConfig) *bells {
	t.Helper()
	cfg := quietConfig()
	cfg.Redis.URL = srv.URL()
	rt, err := runtime.Start(testclock.With(wait.Context(t), srv.clock), cfg)
	check(t, err)
	t.Cleanup(func() { _ = rt.Stop(wait.Context(t)) })
	b := openBells(t, rt, stream, release)
	b.clock = srv.clock
	return b
}

func commitTo(a archive.Archive) runtime.StreamConfig {
	return runtime.StreamConfig{Archive: a, Durability: runtime.Commit}
}

func (b *bells) inAnHour() time.Time { return b.rt.Now().Add(time.Hour) }

func (b *bells) passTwoHours() { check(b.t, b.clock.Advance(wait.Context(b.t), 2*time.Hour)) }

func (b *bells) set(key string, to bell) {
	b.t.Helper()
	_, err := b.Do(wait.Context(b.t), key, setBell(to))
	check(b.t, err)
}

func (b *bells) drain() {
	b.t.Helper()
	check(b.t, b.rt.Drain(wait.Context(b.t)))
}

func isRing(r evtlog.Record) bool {
	data, _ := r.Get("data")
	return strings.Contains(data, `"Rang":true`)
}

// rings counts how often a key's deadline has fired. It returns -1 while the log cannot be read.
func (b *bells) rings(key string) (n int) {
	for r, err := range b.stream.Key(key).Read(b.t.Context(), evtlog.Window{}) {
		if err != nil {
			return -1
		}
		if isRing(r) {
			n++
		}
	}
	return n
}

func (b *bells) waitForRing(key string) {
	b.t.Helper()
	wait.For(b.t, "the deadline of "+key, func() bool { return b.rings(key) > 0 })
}

func (b *bells) wantRings(key string, want int) {
	b.t.Helper()
	b.drain()
	if got := b.rings(key); got != want {
		b.t.Fatalf("the deadline of %s has fired %d times, want %d", key, got, want)
	}
}

func (b *bells) stats() runtime.EntityStats {
	stats, _ := b.stream.Admin().Entities()
	return stats
}

func (b *bells) waitForState(component string, want notice.State) {
	b.t.Helper()
	wait.For(b.t, component+" to be "+want.String(), func() bool {
		return slices.ContainsFunc(b.rt.Health().Components, func(c runtime.Component) bool {
			return c.Path == "stream/"+streamName+"/"+component && c.State == want
		})
	})
}

func TestSchedulerWakesAPassivatedEntity(t *testing.T) {
	t.Parallel()
	for name, stream := range map[string]runtime.StreamConfig{
		"no archive": {}, "batches": {Archive: evtlogtest.NewArchive(), Durability: runtime.Batch(10_000)}, "commit": commitTo(evtlogtest.NewArchive()),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := openBells(t, evtlogtest.Start(t, quietConfig()), stream, bellConfig{Idle: time.Millisecond})
			for _, key := range []string{"kept", "cleared", "moved"} {
				b.set(key, bell{At: b.inAnHour()})
			}
			b.set("cleared", bell{})
			b.set("moved", bell{At: b.rt.Now().Add(3 * time.Hour)})
			b.wantRings("kept", 0)
			wait.For(t, "passivation", func() bool { return b.stats().Active == 0 })
			evtlogtest.Age(t, b.rt, 2*time.Hour)
			b.waitForRing("kept")
			b.wantRings("moved", 0)
			evtlogtest.Age(t, b.rt, 2*time.Hour)
			b.wantRings("moved", 1)
			b.wantRings("kept", 1)
			if stats := b.stats(); stats.Accepted != 5+2 || stats.Deadlines != 0 {
				t.Errorf("five commands and two deadlines leave %+v", stats)
			}
		})
	}
}

func TestSchedulerOfAnIdleStreamSleepsUntilTheDeadline(t *testing.T) {
	t.Parallel()
	b := connectBells(t, startClockedRedis(t), commitTo(evtlogtest.NewArchive()))
	b.set("ada", bell{At: b.rt.Now().Add(8 * time.Second)}) // a stream becomes idle after about six seconds
	srv := startClockedRedis(t)
	sleeper := connectBells(t, srv, commitTo(evtlogtest.NewArchive()))
	sleeper.set("ada", bell{At: b.inAnHour()})
	wait.For(t, "the timer", func() bool { return sleeper.stats().Deadlines == 1 })
	client, err := redislog.Open(t.Context(), redislog.Config{URL: srv.URL(), Logger: quietConfig().Logger})
	check(t, err)
	defer client.Close()
	wait.For(t, "the lease to expire", func() bool {
		leased, err := client.Log(streamName).Lease("deadlines").Exists(t.Context())
		return err == nil && !leased
	})
	sleeper.passTwoHours()
	sleeper.waitForRing("ada")
	b.waitForRing("ada")
}

func TestSchedulerFollowsPlainAppends(t *testing.T) {
	t.Parallel()
	b := openBells(t, evtlogtest.Start(t, quietConfig()), commitTo(evtlogtest.NewArchive()), bellConfig{})
	at := b.inAnHour()
	b.set("kept", bell{At: at})
	b.set("advanced", bell{At: at.Add(24 * time.Hour)})
	b.set("postponed", bell{At: at.Add(-30 * time.Minute)})
	fields, err := evtlog.Marshal(bell{At: at})
	check(t, err)
	keys := []string{"kept", "advanced", "postponed", "new"}
	for _, key := range keys {
		_, err := b.stream.Key(key).Append(runtime.ForceAppend(t.Context()), fields...)
		check(t, err)
	}
	for want := range 2 {
		evtlogtest.Age(t, b.rt, 45*time.Minute)
		for _, key := range keys {
			b.wantRings(key, want)
		}
	}
}

func TestSchedulerFindsKeysThatWereWrittenBeforeDeadlineWasSet(t *testing.T) {
	t.Parallel()
	for name, stream := range map[string]runtime.StreamConfig{"no archive": {}, "archive": {Archive: evtlogtest.NewArchive(), Durability: runtime.Batch(10_000)}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			srv := startClockedRedis(t)
			rt := startRuntime(t, srv.URL(), stream)
			old := evtlogtest.Entities(t, rt.Stream(streamName), bellConfig{Apply: withBells(bellConfig{}).Apply})
			for key, at := range map[string]time.Time{"overdue": longAgo, "pending": rt.Now().Add(time.Hour), "none": {}} {
				check(t, second(old.Do(t.Context(), key, setBell(bell{At: at}))))
			}
			upgraded := connectBells(t, srv, stream)
			upgraded.wantRings("overdue", 1)
			upgraded.wantRings("pending", 0)
			check(t, upgraded.rt.Stop(wait.Context(t)))

			restarted := connectBells(t, srv, stream)
			restarted.passTwoHours()
			restarted.wantRings("overdue", 1)
			restarted.wantRings("pending", 1)
			restarted.wantRings("none", 0)
		})
	}
}

func TestSchedulerOfAnotherProcessTakesOver(t *testing.T) {
	t.Parallel()
	srv, stream := startClockedRedis(t), commitTo(evtlogtest.NewArchive())
	startRuntime(t, srv.URL(), stream) // archives the stream, but runs no entities
	first := connectBells(t, srv, stream)
	first.set("ada", bell{At: first.inAnHour()})
	wait.For(t, "the timer", func() bool { return first.stats().Deadlines == 1 })
	second := connectBells(t, srv, stream)
	check(t, first.rt.Stop(wait.Context(t)))
	second.passTwoHours()
	second.waitForRing("ada")
	second.wantRings("ada", 1)
}

// refusingArchive rejects the events of deadlines until accepts is true.
type refusingArchive struct {
	archive.Archive
	accepts atomic.Bool
}

func (a *refusingArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtlog.ID, records []evtlog.Record) (evtlog.ID, error) {
	if !a.accepts.Load() && slices.ContainsFunc(records, isRing) {
		return prev, errors.New("the disk is full")
	}
	return a.Archive.Append(ctx, stream, prev, records)
}

func TestSchedulerFiresAgainIfRedisLosesTheEvents(t *testing.T) {
	t.Parallel()
	srv, store := redistest.Start(t), &refusingArchive{Archive: evtlogtest.NewArchive()}
	rt := startRuntime(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	b := startBells(t, rt, bellConfig{})
	b.set("ada", bell{At: rt.Now()})
	b.waitForRing("ada")
	srv.Do("FLUSHALL")
	b.waitForRing("ada")
	store.accepts.Store(true)
	b.wantRings("ada", 1)
}

// setBellAndHang runs in a child process, whose deadline never fires.
func setBellAndHang(dir string) {
	ctx := context.Background()
	rt, err := embedded.Start(ctx, dir, quietConfig())
	if err != nil {
		log.Fatal(err)
	}
	stream, err := rt.Open(ctx, runtime.StreamConfig{Name: streamName})
	if err != nil {
		log.Fatal(err)
	}
	hang := func(bell, time.Time) []bell {
		fmt.Println("firing")
		select {}
	}
	entities, err := entity.Start(ctx, stream, withBells(bellConfig{OnDeadline: hang}))
	if err != nil {
		log.Fatal(err)
	}
	if _, err := entities.Do(ctx, "ada", setBell(bell{At: rt.Now()})); err != nil {
		log.Fatal(err)
	}
	select {}
}

func TestSchedulerFiresAfterTheProcessIsKilled(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	program := exec.CommandContext(wait.Context(t), os.Args[0], "bell", dir)
	program.Stderr, program.SysProcAttr = t.Output(), devredis.DiesWithParent()
	out, err := program.StdoutPipe()
	check(t, err)
	check(t, program.Start())
	_, err = bufio.NewReader(out).ReadString('\n')
	check(t, err)
	check(t, program.Process.Kill())
	_ = program.Wait()

	rt, err := embedded.Start(wait.Context(t), dir, quietConfig())
	check(t, err)
	t.Cleanup(func() { _ = rt.Stop(wait.Context(t)) })
	b := openBells(t, rt, runtime.StreamConfig{}, bellConfig{})
	b.waitForRing("ada")
	b.wantRings("ada", 1)
}

// meteredArchive counts the records that reads return.
type meteredArchive struct {
	archive.Archive
	records atomic.Int64
}

func (a *meteredArchive) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		for record, err := range a.Archive.Read(ctx, stream, r) {
			a.records.Add(1)
			if !yield(record, err) {
				return
			}
		}
	}
}

func hasCheckpoint(t *testing.T, a archive.Archive) bool {
	for _, err := range a.Read(t.Context(), evtlog.StreamName(streamName).Deadlines(), archive.Range{}) {
		check(t, err)
		return true
	}
	return false
}

func TestSchedulerResumesFromARestoredCheckpoint(t *testing.T) {
	t.Parallel()
	source, target := evtlogtest.NewArchive(), &meteredArchive{Archive: evtlogtest.NewArchive()}
	b := connectBells(t, startClockedRedis(t), commitTo(source))
	b.set("before", bell{At: b.inAnHour()})
	_, err := b.stream.AppendBatch(runtime.ForceAppend(wait.Context(t)), slices.Repeat([][]evtlog.Field{{evtlog.F("n", "1")}}, 10_000)...)
	check(t, err)
	wait.For(t, "a checkpoint", func() bool { return hasCheckpoint(t, source) })
	b.set("after", bell{At: b.inAnHour()})
	plan, err := backup.Plan(t.Context(), backup.Store{Archive: target}, backup.Store{Archive: source}, streamName)
	check(t, err)
	_, _, err = plan.Run(t.Context())
	check(t, err)

	srv := startClockedRedis(t)
	recovered := startRuntime(t, srv.URL(), commitTo(target))
	check(t, recovered.Stream(streamName).Admin().Create(wait.Context(t))) // recovery reads the recent records
	target.records.Store(0)
	restored := connectBells(t, srv, commitTo(target))
	restored.passTwoHours()
	restored.wantRings("before", 1)
	restored.wantRings("after", 1)
	if n := target.records.Load(); n > 1000 {
		t.Errorf("%d archived records were read", n)
	}

	check(t, b.stream.Delete(wait.Context(t)))
	if hasCheckpoint(t, source) {
		t.Error("Delete has left the checkpoint")
	}
}

func TestSchedulerDropsTheDeadlineOfAnErasedKey(t *testing.T) {
	t.Parallel()
	b := connectBells(t, startClockedRedis(t), commitTo(withBucket(t)))
	b.set("ada", bell{At: b.inAnHour()})
	b.set("bob", bell{At: b.inAnHour()})
	b.drain()
	_, err := b.stream.Erase(wait.Context(t), "ada")
	check(t, err)
	b.passTwoHours()
	b.wantRings("ada", 0)
	b.wantRings("bob", 1)
}

func TestEraseStopsARepeatingDeadline(t *testing.T) {
	t.Parallel()
	for _, eraser := range []string{"same process", "other process"} {
		t.Run(eraser, func(t *testing.T) {
			t.Parallel()
			srv, cfg := startClockedRedis(t), commitTo(withBucket(t))
			b := connectBells(t, srv, cfg)
			stream := b.stream
			if eraser == "other process" {
				stream = startRuntime(t, srv.URL(), runtime.StreamConfig{Archive: cfg.Archive, ReadOnly: true}).Stream(streamName)
			}
			b.set("ada", bell{At: b.rt.Now(), Every: time.Millisecond})
			b.waitForRing("ada")
			_, err := stream.Erase(wait.Context(t), "ada")
			check(t, err)
			b.wantRings("ada", 0)
		})
	}
}

func TestSchedulerDropsTheDeadlineOfAPartlyTrimmedKey(t *testing.T) {
	t.Parallel()
	stream := runtime.StreamConfig{Retention: evtlog.Keep{For: day, Exact: true}}
	b := openBells(t, evtlogtest.Start(t, quietConfig()), stream, bellConfig{})
	b.set("ada", bell{})
	evtlogtest.Age(t, b.rt, 20*time.Hour)
	b.set("ada", bell{At: b.rt.Now().Add(10 * time.Hour)})
	for range 2 {
		b.drain()
		evtlogtest.Age(t, b.rt, 6*time.Hour)
	}
	b.wantRings("ada", 0)
}

func TestSchedulerReportsAndRetriesAFailingKey(t *testing.T) {
	t.Parallel()
	var repaired atomic.Bool
	b := openBells(t, evtlogtest.Start(t, quietConfig()), runtime.StreamConfig{}, bellConfig{OnDeadline: func(b bell, now time.Time) []bell {
		if b.Label == "broken" && !repaired.Load() {
			panic("broken")
		}
		return ringBell(b, now)
	}})
	b.set("ada", bell{At: b.rt.Now(), Label: "broken"})
	b.waitForState("deadlines", notice.Degraded)
	if stats := b.stats(); stats.Overdue != 1 {
		t.Errorf("the counters are %+v", stats)
	}
	b.set("bob", bell{At: b.rt.Now()})
	b.waitForRing("bob")
	repaired.Store(true)
	b.wantRings("ada", 1)
	b.waitForState("deadlines", notice.Ready)
}

func TestSchedulerPassesHangingKeys(t *testing.T) {
	t.Parallel()
	const hanging = 300 // more than the scheduler wakes together
	rt := evtlogtest.Start(t, quietConfig())
	block, _, release := barrier(t)
	b := openBells(t, rt, runtime.StreamConfig{}, bellConfig{OnDeadline: func(b bell, now time.Time) []bell {
		if b.Label == "hangs" {
			block()
		}
		return ringBell(b, now)
	}})
	for key := range hanging {
		b.set(fmt.Sprint(key), bell{At: b.inAnHour(), Label: "hangs"})
	}
	b.set("ada", bell{At: b.inAnHour()})
	evtlogtest.Age(t, rt, 2*time.Hour)
	b.waitForRing("ada")
	wait.For(t, "the blocked keys to be counted", func() bool { return b.stats().Blocked == hanging })
	b.waitForState("entities", notice.Degraded)
	release()
	b.wantRings("0", 1)
	b.waitForState("entities", notice.Ready)
}

func TestDrainRunsASagaOfDeadlinesAndHandlers(t *testing.T) {
	t.Parallel()
	b := openBells(t, evtlogtest.Start(t, quietConfig()), runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Batch(10_000)}, bellConfig{})
	relay := evtlog.Typed(func(ctx context.Context, d evtlog.Delivery, e bell) error {
		if !e.Rang || d.Key() == "xxxx" {
			return nil
		}
		_, err := b.DoFor(ctx, d.Key()+"x", d, "relay", setBell(bell{At: b.rt.Now()}))
		return err
	})
	evtlogtest.Consume(t, b.stream.Group("relay"), relay, runtime.ConsumerConfig{})
	b.set("x", bell{At: b.inAnHour()})
	evtlogtest.Age(t, b.rt, time.Hour)
	b.wantRings("xxxx", 1)
}

func TestSchedulerNeedsAccessToTheArchive(t *testing.T) {
	t.Parallel()
	srv := startClockedRedis(t)
	connectBells(t, srv, runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Batch(10_000)}).set("ada", bell{})
	rt := startRuntime(t, srv.URL(), runtime.StreamConfig{ExternalArchive: true})
	_, err := entity.Start(t.Context(), rt.Stream(streamName), withBells(bellConfig{}))
	if !errors.As(err, new(*evtlog.ConfigError)) {
		t.Errorf("the error is %v", err)
	}
}
