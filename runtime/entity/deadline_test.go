package entity_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// countdown is both a state and the event that replaces it. It fires Left times, at intervals of Step.
type countdown struct {
	At      time.Time
	Step    time.Duration
	Left    int
	Padding string
}

var longAgo = time.Unix(1000, 0).UTC()

func countdownConfig() entity.Config[countdown, countdown] {
	return entity.Config[countdown, countdown]{
		Apply: func(c *countdown, next countdown) { *c = next },
		Deadline: func(c countdown) time.Time {
			if c.Left == 0 {
				return time.Time{}
			}
			return c.At
		},
		OnDeadline: func(c countdown, _ time.Time) []countdown {
			return []countdown{{At: c.At.Add(c.Step), Step: c.Step, Left: c.Left - 1}}
		},
	}
}

func become(steps ...countdown) func(countdown) ([]countdown, error) {
	return func(countdown) ([]countdown, error) { return steps, nil }
}

type countdowns struct {
	*entity.Entities[countdown, countdown]
	t      *testing.T
	rt     *runtime.Runtime
	stream *runtime.Stream
}

func startCountdowns(t *testing.T, rt *runtime.Runtime, cfg entity.Config[countdown, countdown]) countdowns {
	t.Helper()
	stream := rt.Stream(streamName)
	return countdowns{Entities: evtlogtest.Entities(t, stream, cfg), t: t, rt: rt, stream: stream}
}

// ageable returns a runtime with a test clock, and one open stream.
func ageable(t *testing.T, stream runtime.StreamConfig) *runtime.Runtime {
	t.Helper()
	stream.Name = streamName
	rt := evtlogtest.Start(t, runtime.Config{})
	evtlogtest.Open(t, rt, stream)
	return rt
}

func (c countdowns) set(key string, steps ...countdown) error {
	return second(c.Do(wait.Context(c.t), key, become(steps...)))
}

func (c countdowns) wantFinished(key string) {
	c.t.Helper()
	state, _, err := c.State(wait.Context(c.t), key)
	check(c.t, err)
	if state.Left != 0 {
		c.t.Fatalf("%s has %d steps left", key, state.Left)
	}
}

func (c countdowns) wantRecords(want int) []evtlog.Record {
	c.t.Helper()
	records := evtlogtest.Records(c.t, c.stream)
	if len(records) != want {
		c.t.Fatalf("the stream has %d records, want %d", len(records), want)
	}
	return records
}

func TestDeadlineFiresOnceBeforeTheCallsOfAnyProcess(t *testing.T) {
	t.Parallel()
	url := redistest.Start(t).URL()
	a := startCountdowns(t, startRuntime(t, url, runtime.StreamConfig{}), countdownConfig())
	b := startCountdowns(t, startRuntime(t, url, runtime.StreamConfig{}), countdownConfig())
	check(t, a.set("ada", countdown{At: longAgo, Left: 1}))
	b.wantFinished("ada")
	a.wantFinished("ada")
	a.wantRecords(2)
}

func TestDeadlineFiresBetweenConcurrentCommands(t *testing.T) {
	t.Parallel()
	c := startCountdowns(t, ageable(t, runtime.StreamConfig{}), countdownConfig())
	var callers sync.WaitGroup
	for range 20 {
		callers.Go(func() { c.set("ada", countdown{At: longAgo, Left: 1}) })
	}
	callers.Wait()
	c.wantFinished("ada")
	c.wantRecords(40)
}

func TestDeadlineDoesNotConsumeTheIDOfARefusedRequest(t *testing.T) {
	t.Parallel()
	c := startCountdowns(t, ageable(t, runtime.StreamConfig{}), countdownConfig())
	check(t, c.set("ada", countdown{At: longAgo, Left: 1}))
	_, err := c.DoOnce(t.Context(), "ada", "r1", func(countdown) ([]countdown, error) { return nil, errNoFunds })
	wantError(t, err, errNoFunds)
	check(t, second(c.DoOnce(t.Context(), "ada", "r1", become(countdown{}))))
	c.wantRecords(3)
}

func TestOverdueStepsShareAppends(t *testing.T) {
	t.Parallel()
	const steps = wire.MaxAtomicRecords + 1
	c := startCountdowns(t, ageable(t, runtime.StreamConfig{}), countdownConfig())
	check(t, c.set("ada", countdown{At: longAgo, Step: time.Second, Left: steps}))
	c.wantFinished("ada")
	appends := 0
	for _, r := range c.wantRecords(1 + steps)[1:] {
		if _, marked := r.Get("deadline"); marked {
			appends++
		}
	}
	if appends != 2 {
		t.Errorf("the steps took %d appends", appends)
	}
}

func TestFaultyOnDeadlineFailsItsKeyAndWritesNothing(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]struct {
		events func() []countdown
		want   string
	}{
		"no events":       {func() []countdown { return nil }, "still due"},
		"the same time":   {func() []countdown { return []countdown{{At: longAgo, Left: 1}} }, "still due"},
		"an earlier time": {func() []countdown { return []countdown{{At: longAgo.Add(-1), Left: 1}} }, "still due"},
		"too many events": {func() []countdown { return make([]countdown, wire.MaxAtomicRecords+1) }, "events of OnDeadline"},
		"a panic":         {func() []countdown { panic("poison") }, "poison"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := countdownConfig()
			cfg.OnDeadline = func(countdown, time.Time) []countdown { return fault.events() }
			c := startCountdowns(t, ageable(t, runtime.StreamConfig{}), cfg)
			check(t, c.set("ada", countdown{At: longAgo, Left: 1}))
			wantErrorContaining(t, c.set("ada", countdown{}), fault.want)
			c.wantRecords(1)
			check(t, c.set("bob", countdown{}))
		})
	}
}

func TestKeyWithoutRecordsHasNoDeadline(t *testing.T) {
	t.Parallel()
	cfg := countdownConfig()
	cfg.Deadline = func(c countdown) time.Time { return c.At.Add(time.Hour) }
	c := startCountdowns(t, ageable(t, runtime.StreamConfig{}), cfg)
	c.wantFinished("ada")
	c.wantRecords(0)
}

func TestOnlyChangesOfTheDeadlineAreMarked(t *testing.T) {
	t.Parallel()
	cfg := countdownConfig()
	cfg.Version, cfg.MaxActive = "1", 1
	c := startCountdowns(t, ageable(t, runtime.StreamConfig{}), cfg)
	pending := countdown{At: time.Unix(4e9, 0).UTC(), Left: 1}
	filler := append(make([]countdown, snapshotEvery/2-1), pending)
	check(t, c.set("ada", filler...))
	check(t, c.set("ada", filler...))
	c.wantFinished("unused") // ada continues from her snapshot
	check(t, c.set("ada", countdown{}))
	records := c.wantRecords(snapshotEvery + 1)
	first := len(filler) - 1
	want := map[int]string{first: "4000000000000", snapshotEvery: "0 " + records[first].ID.String()}
	for i, r := range records {
		if mark, _ := r.Get("deadline"); mark != want[i] {
			t.Errorf("record %d has the mark %q, want %q", i, mark, want[i])
		}
	}
}

// An append that the log rejects would also fail the other commands in it.
func TestSizeLimitOfACommandIncludesItsCauseAndDeadline(t *testing.T) {
	t.Parallel()
	c := startCountdowns(t, ageable(t, runtime.StreamConfig{}), countdownConfig())
	pad := func(key string, n int) error {
		padded := countdown{At: time.Unix(4e9, 0).UTC(), Left: 1, Padding: strings.Repeat("x", n)}
		return second(c.DoFor(t.Context(), key, evtlogtest.Delivery(streamName), "pad", become(padded)))
	}
	check(t, pad("ada", 0))
	room := evtlog.MaxRecordBytes - evtlog.Size(c.wantRecords(1)[0].Fields)
	wantErrorContaining(t, pad("bob", room+1), "split the command")
	check(t, pad("bob", room-32))
}

func TestDeadlineIsNotDelayedByManyLaterDeadlines(t *testing.T) {
	t.Parallel()
	const later = 1200
	c := startCountdowns(t, startRuntime(t, redistest.Start(t).URL(), runtime.StreamConfig{}), countdownConfig())
	var callers sync.WaitGroup
	for key := range later {
		callers.Go(func() { c.set(fmt.Sprint(key), countdown{At: c.rt.Now().Add(time.Hour), Left: 1}) })
	}
	callers.Wait()
	r, err := c.Do(t.Context(), "ada", become(countdown{At: c.rt.Now().Add(50 * time.Millisecond), Left: 1}))
	check(t, err)
	wait.For(t, "the deadline", func() bool {
		last, err := c.stream.Last(t.Context())
		return err == nil && last != r.ID
	})
	c.wantRecords(later + 2)
}

func TestDeadlineAndOnDeadlineRequireEachOther(t *testing.T) {
	t.Parallel()
	stream := ageable(t, runtime.StreamConfig{}).Stream(streamName)
	noDeadline, noEvents := countdownConfig(), countdownConfig()
	noDeadline.Deadline, noEvents.OnDeadline = nil, nil
	for field, cfg := range map[string]entity.Config[countdown, countdown]{"Deadline": noDeadline, "OnDeadline": noEvents} {
		_, err := entity.Start(t.Context(), stream, cfg)
		if invalid, ok := errors.AsType[*evtlog.ConfigError](err); !ok || invalid.Field != field {
			t.Errorf("without %s, the error is %v", field, err)
		}
	}
}
