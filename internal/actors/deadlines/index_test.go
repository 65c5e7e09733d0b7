package deadlines

import (
	"errors"
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func id(n int) evtlog.ID { return archivetest.ID(n) }

func record(n int, key string, fields ...evtlog.Field) evtlog.Record {
	return evtlog.Record{ID: id(n), Fields: append(fields, evtlog.F("key", key))}
}

func seq(text string) evtlog.Field { return evtlog.F("seq", text) }

func TestMarksSurviveEncoding(t *testing.T) {
	for _, want := range []Mark{{At: 1}, {Replaces: id(1)}, {At: math.MaxInt64, Replaces: evtid.Max}} {
		if got, ok := MarkOf(record(2, "a", seq("1"), want.Field())); !ok || got != want {
			t.Errorf("%+v is decoded as %+v, %t", want, got, ok)
		}
		if size := evtlog.Size([]evtlog.Field{want.Field()}); size > MaxFieldBytes {
			t.Errorf("%+v takes %d bytes", want, size)
		}
	}
	for _, value := range []string{"", "-1", "tomorrow", "1 x"} {
		if _, ok := MarkOf(record(1, "a", seq("1"), evtlog.F("deadline", value))); ok {
			t.Errorf("%q is a mark", value)
		}
	}
}

func TestMillisNeverMakesADeadlineEarlier(t *testing.T) {
	for at, want := range map[time.Time]int64{{}: 0, time.Unix(-5, 0): 1, time.Unix(1, 0): 1000, time.Unix(1, 1): 1001} {
		if got := Millis(at); got != want {
			t.Errorf("%s gives %d, want %d", at, got, want)
		}
	}
}

func byVersion(version string) evtlog.Field { return evtlog.F(VersionField, version) }

func backlogOf(x *index) (ids []evtlog.ID) {
	for _, t := range x.backlog.targets {
		ids = append(ids, t.id)
	}
	return ids
}

// reload returns the index with which a version continues from a checkpoint of x.
func reload(t *testing.T, x *index, version string) *index {
	t.Helper()
	a := archivetest.NewMemory()
	if err := saveCheckpoint(t.Context(), a, "q/s", x); err != nil {
		t.Fatal(err)
	}
	loaded, err := loadCheckpoint(t.Context(), a, "q/s", version)
	if err != nil {
		t.Fatal(err)
	}
	loaded.adopt()
	return loaded
}

func TestIndexFollowsRecords(t *testing.T) {
	x, own := newIndex("a"), byVersion("a")
	x.adopt()
	for _, r := range []evtlog.Record{
		record(1, "moved", seq("1"), own, Mark{At: 100}.Field()),
		record(2, "cleared", seq("1"), own, Mark{At: 200}.Field()),
		record(3, "moved", seq("2"), own, Mark{300, id(1)}.Field()),
		record(4, "cleared", seq("2"), own, Mark{0, id(2)}.Field()),
		record(5, "moved", seq("3"), own),
		record(6, "plain"),
		record(7, "plain", own, Mark{400, id(3)}.Field()), // the application's own fields
		{ID: id(8)},
		record(9, "other release", seq("1"), byVersion("b"), Mark{At: 500}.Field()),
		record(10, "no Deadline", seq("1")),
	} {
		x.add(r)
	}
	x.backlog.begin()
	x.add(record(11, "plain")) // the running evaluation may miss this record
	x = reload(t, x, "a")
	if got, want := x.waiting.Items(), []timer{{300, id(3)}, {500, id(9)}}; !slices.Equal(got, want) || len(x.times) != 2 {
		t.Errorf("the timers are %v, want %v", got, want)
	}
	if got, want := backlogOf(x), []evtlog.ID{id(7), id(9), id(10), id(11)}; !slices.Equal(got, want) {
		t.Errorf("the backlog is %v, want %v", got, want)
	}
}

func TestANewIndexScansOnlyAfterRecordsOfOtherVersions(t *testing.T) {
	for writer, want := range map[string]bool{"a": false, "b": true} {
		x := newIndex("a")
		x.add(record(1, "ada", seq("1"), byVersion(writer)))
		scans := x.adopt()
		if scans != want || !x.backlog.isEmpty() {
			t.Errorf("a record of version %s leaves %+v", writer, x)
		}
	}
}

func TestOnlyALaterMarkRemovesATimer(t *testing.T) {
	for name, next := range map[string]int64{"unknown": 0, "postponed": 900} {
		x := indexOf(1)
		x.succeed(x.take(), entitylog.Woken{Next: next, Anchor: id(1)})
		if !x.isSettled(time.UnixMilli(500)) {
			t.Errorf("%s: the timer is due again", name)
		}
		x = reload(t, reload(t, x, "a"), "a")
		if got := backlogOf(x); !slices.Equal(got, []evtlog.ID{id(1)}) {
			t.Errorf("%s: the next process evaluates %v", name, got)
		}
		x.add(record(3, "ada", seq("2"), byVersion("a"), Mark{0, id(1)}.Field()))
		if len(x.kept)+len(x.times) != 0 {
			t.Errorf("%s: a later mark leaves %+v", name, x)
		}
	}
}

func TestAKeptTimerEndsWithItsKey(t *testing.T) {
	x := indexOf(1)
	x.succeed(x.take(), entitylog.Woken{Anchor: id(1)})
	x = reload(t, x, "a")
	x.applyEvaluation(&evaluation{id: x.backlog.begin().id}, time.Now()) // the record has been erased
	if reload(t, x, "a").isEvaluating() {
		t.Error("the timer is still stored")
	}
}

func TestAnOutdatedReportPostponesNoTimer(t *testing.T) {
	x := indexOf(1)
	taken := x.take()
	x.offer(timer{200, taken})
	x.succeed(taken, entitylog.Woken{Next: 900, Anchor: taken})
	x.offer(timer{800, taken})
	if got, want := x.waiting.Items(), []timer{{200, taken}}; !slices.Equal(got, want) {
		t.Errorf("the timers are %v, want %v", got, want)
	}
}

func TestAFailingTimerBacksOffAndBecomesOverdue(t *testing.T) {
	x, now, broken := newIndex("a"), time.Unix(100, 0), errors.New("broken")
	x.set(timer{1, id(1)})
	if x.late(now) != 1 {
		t.Error("the timer is not late")
	}
	for i, delay := range []int64{100, 200, 400} {
		if n, _ := x.failing(); n != 0 {
			t.Errorf("the timer is overdue after %d failures", i)
		}
		x.fail(x.take(), broken, now)
		if got := x.times[id(1)] - now.UnixMilli(); got != delay || x.isSettled(now) {
			t.Errorf("the retry follows after %d ms, want %d", got, delay)
		}
	}
	if n, err := x.failing(); n != 1 || !errors.Is(err, broken) {
		t.Errorf("%d timers fail with %v", n, err)
	}
	x.succeed(x.take(), entitylog.Woken{})
	if !x.isSettled(now) || len(x.times) != 0 {
		t.Errorf("a success leaves %+v", x)
	}
}

func TestSlowWakeUpsMakeRoomUpToTheLimit(t *testing.T) {
	s, now := slots{limit: maxRecent + 10}, time.Now()
	for _, want := range []int{maxRecent, s.limit, s.limit} {
		for s.hasRoom(now) {
			s.add(&wakeUp{began: now})
		}
		if len(s.running) != want {
			t.Errorf("%d wake-ups are running, want %d", len(s.running), want)
		}
		now = now.Add(slowAfter)
	}
}

func TestOverloadDoesNotRaiseConcurrency(t *testing.T) {
	s, now := slots{limit: 5000}, time.Now()
	for range 10_000 { // the process completes 100 wake-ups per second
		for s.hasRoom(now) {
			s.add(&wakeUp{began: now})
		}
		now = now.Add(10 * time.Millisecond)
		s.remove(s.running[0], now)
	}
	if len(s.running) > maxRecent {
		t.Errorf("%d wake-ups are running, and each takes %s", len(s.running), s.latency)
	}
}

func indexOf(timers int) *index {
	x := newIndex("a")
	x.through = id(timers + 1)
	for n := 1; n <= timers; n++ {
		x.set(timer{int64(n), id(n)})
	}
	return x
}

func TestACheckpointReplacesThePreviousOne(t *testing.T) {
	a, large := archivetest.NewMemory(), indexOf(partBytes/timerBytes+1)
	large.take() // a crash may interrupt the wake-up
	for _, want := range []*index{indexOf(3), large, indexOf(0)} {
		if err := saveCheckpoint(t.Context(), a, "q/s", want); err != nil {
			t.Fatal(err)
		}
		got, err := loadCheckpoint(t.Context(), a, "q/s", "a")
		if err != nil {
			t.Fatal(err)
		}
		if got.through != want.through || !maps.Equal(got.times, want.times) || got.waiting.Len() != len(want.times) {
			t.Errorf("%d timers were saved, and %d loaded", len(want.times), len(got.times))
		}
	}
}

func TestAnIncompleteCheckpointIsIgnored(t *testing.T) {
	older, newer := encodeCheckpoint(indexOf(1), id(10)), encodeCheckpoint(indexOf(2), id(20))
	for name, c := range map[string]struct {
		records []evtlog.Record
		through evtlog.ID
	}{
		"both complete":    {slices.Concat(older, newer), id(3)},
		"no end":           {slices.Concat(older, newer[:1]), id(2)},
		"no beginning":     {newer[1:], evtlog.ID{}},
		"parts of the two": {slices.Concat(older[:1], newer[1:]), evtlog.ID{}},
	} {
		if got := decodeNewest(c.records).through; got != c.through {
			t.Errorf("%s: the index ends at %q, want %q", name, got, c.through)
		}
	}
}
