package streamconsumer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/memredis"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

func TestPoisonRecordIsDeadLetteredWithoutBlockingOthers(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(6)
	cannot := errors.New("cannot do this one")
	j := journal{then: func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[2] {
			return cannot
		}
		return nil
	}}
	m := w.start("a", j.handle, with(func(c *Config) { c.MaxDeliveries = 4 }))
	w.settle()
	equalIDs(t, "the others are handled", j.ids()[:6], ids)
	var attempts []int
	for _, d := range j.deliveries() {
		if d.ID == ids[2] {
			attempts = append(attempts, d.Attempts)
		} else if d.Attempts != 1 {
			t.Errorf("record %s has Attempts %d, want 1", d.ID, d.Attempts)
		}
	}
	if len(attempts) != 4 || attempts[0] != 1 || attempts[3] != 4 {
		t.Errorf("attempts of the poison record = %v, want 1 to 4", attempts)
	}

	failed := eventsOf[notice.HandlerFailed](m.events)
	if len(failed) != 4 || !errors.Is(failed[3].Err, cannot) || failed[3].Panicked || failed[3].Attempts != 4 {
		t.Errorf("HandlerFailed = %+v, want 4", failed)
	}
	event := eventsOf[notice.DeadLettered](m.events)[0]
	if event.ID != ids[2] || event.Entry != ids[2].Entry() || event.Attempts != 4 || event.Reason != cannot.Error() {
		t.Errorf("DeadLettered = %+v", event)
	}
	checkLetter(t, w.records(w.deadLog()), ids[2], cannot.Error())
	if s := m.Stats(); s.Failed != 4 || s.Dead != 1 || s.Redelivered != 3 || s.Waiting != 0 {
		t.Errorf("Stats = %+v", s)
	}
}

func checkLetter(t *testing.T, letters []evtlog.Record, origin evtid.ID, reason string) {
	t.Helper()
	if len(letters) != 1 {
		t.Fatalf("%d dead letters, want 1", len(letters))
	}
	var first, last time.Time
	for name, check := range map[string]func(string) bool{
		"n":                    func(v string) bool { return v == "2" },
		redislog.FieldReason:   func(v string) bool { return v == reason },
		redislog.FieldAttempts: func(v string) bool { return v == "4" },
		redislog.FieldGroup:    func(v string) bool { return v == testGroup },
		redislog.FieldOrigin:   func(v string) bool { return v == origin.String() },
		redislog.FieldFirst:    func(v string) (ok bool) { first, ok = parseTime(v); return ok },
		redislog.FieldLast:     func(v string) (ok bool) { last, ok = parseTime(v); return ok },
	} {
		if v, ok := letters[0].Get(name); !ok || !check(v) {
			t.Errorf("dead letter has %s = %q", name, v)
		}
	}
	if !first.Before(last) {
		t.Errorf("dead letter from %s to %s", first, last)
	}
	if letters[0].Fields[0].Name != "n" {
		t.Errorf("the record's own fields do not come first: %v", letters[0].Fields)
	}
}

func parseTime(v string) (time.Time, bool) {
	at, err := time.Parse(time.RFC3339Nano, v)
	return at, err == nil && strings.HasSuffix(v, "Z")
}

// A failed record is not read again before its backoff is over, even if other records are
// handled meanwhile. A record that waits does not make the loop spin.
func TestBackoffIsKeptWithoutSpinning(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(1)
	var at []time.Time
	j := journal{}
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		if d.ID != ids[0] {
			return nil
		}
		at = append(at, time.Now())
		if d.Attempts < 3 {
			return errors.New("later")
		}
		return nil
	}
	calls := countingReads()
	w.start("a", j.handle, calls.option, with(func(c *Config) {
		c.RetryMin, c.RetryMax = 600*time.Millisecond, 10*time.Second // halved by the test's random number
	}))
	wait.For(t, "first attempt", func() bool { return j.len() == 1 })
	last := w.append(3)[2]
	wait.For(t, "all is done", func() bool { return w.allDone(last) && j.times(ids[0]) == 3 })
	if d := at[1].Sub(at[0]); d < 300*time.Millisecond {
		t.Errorf("second attempt after %s, want at least 300ms", d)
	}
	if d := at[2].Sub(at[1]); d < 600*time.Millisecond {
		t.Errorf("third attempt after %s, want at least 600ms", d)
	}
	if n := calls.pending.Load(); n != 2 {
		t.Errorf("%d reads of the own pending list for two retries", n)
	}
	// About 1 s at Block = 50 ms. It was up to 100 when a wait of less than a
	// millisecond was spent on asking.
	if n := calls.newReads.Load(); n > 40 {
		t.Errorf("%d reads of new records while one waited", n)
	}
}

func TestPanicIsContained(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(3)
	j := journal{then: func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[1] && d.Attempts == 1 {
			panic("handler bug")
		}
		return nil
	}}
	m := w.start("a", j.handle)
	w.settle()
	failed := eventsOf[notice.HandlerFailed](m.events)
	var panicked *supervise.PanicError
	if len(failed) != 1 || !failed[0].Panicked || !errors.As(failed[0].Err, &panicked) || len(panicked.Stack) == 0 {
		t.Errorf("HandlerFailed = %+v, want one panic with its stack", failed)
	}
	if j.times(ids[1]) != 2 {
		t.Errorf("the record was handled %d times, want 2", j.times(ids[1]))
	}
}

// A short outage of the handler uses up one attempt for each call, on the in-process Redis too.
func TestAttemptsOnInProcessRedis(t *testing.T) {
	t.Parallel()
	server, err := memredis.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Close)
	w := &world{t: t, stream: "cm/feed", minter: &evtid.Minter{}}
	w.client = w.open(redislog.Config{URL: server.URL()})
	w.log = w.client.Log(w.stream)
	ids := w.append(20)
	var j journal
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		if calls := j.times(d.ID); d.Attempts != calls {
			t.Errorf("call %d for %s has Attempts %d", calls, d.ID, d.Attempts)
		}
		if d.Attempts < 4 {
			return errors.New("not yet")
		}
		return nil
	}
	m := w.start("a", j.handle, with(func(c *Config) { c.MaxDeliveries = 4 }))
	w.settle()
	if s := m.Stats(); s.Dead != 0 || s.Delivered != int64(4*len(ids)) {
		t.Errorf("Stats = %+v, want four calls for each record, and no dead letter", s)
	}
}

// As long as the dead-letter stream takes nothing, the record stays pending.
func TestDeadStreamDown(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(2)
	down := make(chan struct{})
	j := journal{then: func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[0] {
			return errors.New("cannot")
		}
		return nil
	}}
	rejected := make(chan struct{}, 100)
	m := w.start("a", j.handle, with(func(c *Config) { c.MaxDeliveries = 2 }), func(_ *Config, p *ports) {
		dead := p.dead
		p.dead = func(ctx context.Context, fields ...evtlog.Field) (evtid.ID, error) {
			select {
			case <-down:
				return dead(ctx, fields...)
			default:
				rejected <- struct{}{}
				return evtid.ID{}, evtlog.ErrOutOfMemory
			}
		}
	})
	<-rejected
	<-rejected
	if got := w.pending(); len(got) != 1 || got[0].ID != ids[0] {
		t.Errorf("pending = %v, want the record that no member took", got)
	}
	if j.times(ids[0]) != 2 {
		t.Errorf("the handler was called %d times, want MaxDeliveries = 2", j.times(ids[0]))
	}
	close(down)
	w.settle()
	if n := m.Stats().Dead; n != 1 {
		t.Errorf("Stats.Dead = %d, want 1", n)
	}
}

func TestTooLargeDeadLetterIsTruncated(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.put(w.log, tid(1), evtlog.F("v", strings.Repeat("x", evtlog.MaxRecordBytes-1)))
	w.put(w.log, tid(2), slices.Repeat([]evtlog.Field{evtlog.F("v", "x")}, evtlog.MaxFields)...)
	m := w.start("a", func(context.Context, evtlog.Delivery) error { return evtlog.Dead("cannot") })
	w.settle()
	if n := m.Stats().Dead; n != 2 {
		t.Errorf("%d dead letters, want 2", n)
	}
	for i, letter := range w.records(w.deadLog()) {
		origin, _ := letter.Get(redislog.FieldOrigin)
		if _, truncated := letter.Get(redislog.FieldTruncated); !truncated || origin != tid(i+1).String() {
			t.Errorf("dead letter %d is about %s, and has %d fields", i, origin, len(letter.Fields))
		}
	}
}

func TestUnbrandedRecordsAreHandledAndReported(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(1)
	bare, err := w.minter.Mint(time.Now().UnixMilli(), 7)
	if err != nil {
		t.Fatal(err)
	}
	other, err := w.minter.Mint(time.Now().UnixMilli(), 7)
	if err != nil {
		t.Fatal(err)
	}
	w.server.Do("XADD", w.stream.Key(), bare.Entry(), "k", "v")
	w.server.Do("XADD", w.stream.Key(), other.Entry(), "id", ids[0].String(), "k", "v")
	var j journal
	m := w.start("a", j.handle)
	w.settle()
	equalIDs(t, "handled by position", j.ids(), []evtid.ID{ids[0], bare, other})
	got := eventsOf[notice.Unbranded](m.events)
	if len(got) != 2 || got[0].ID != bare || got[0].Stored != "" || got[1].ID != other || got[1].Stored != ids[0].String() {
		t.Errorf("Unbranded = %+v", got)
	}
}

// A record at a position that no ID has cannot be delivered. It goes to the
// dead-letter stream with its fields and is acknowledged, new or found pending.
func TestForeignPositionsAreReportedAndSkipped(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.server.Do("XADD", w.stream.Key(), "1-1", "k", "old")
	w.server.Do("XADD", w.stream.Key(), "5-0", "k", "old")
	ids := w.append(2)
	tail := ids[1].Entry()[:13] + "-4194304" // behind every id of its millisecond
	w.server.Do("XADD", w.stream.Key(), tail, "id", "x", "k", "tail")
	wait.For(t, "the next millisecond", func() bool { return time.Now().UnixMilli() > ids[1].UnixMilli() })
	ids = append(ids, w.append(1)...)
	w.abandon("a", 2)
	var j journal
	m := w.start("a", j.handle, with(func(c *Config) { c.FetchSize = 1 }))
	w.settle()
	equalIDs(t, "handled", j.ids(), ids)
	var records []string
	for _, e := range eventsOf[notice.ForeignRecord](m.events) {
		records = append(records, e.Entry+" "+e.Fields[len(e.Fields)-1].Value)
	}
	if got := strings.Join(records, ", "); got != "1-1 old, 5-0 old, "+tail+" tail" {
		t.Errorf("reported %s", got)
	}
}

// A new connection looks through the own pending list, and still leaves alone
// what waits: not even the server's count moves.
func TestWaitingRecordIsNotOfferedByANewConnection(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(4)
	w.abandon("a", 3)
	j := journal{then: func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[1] {
			return errors.New("later")
		}
		return nil
	}}
	m := w.start("a", j.handle, with(func(c *Config) { c.RetryMin, c.RetryMax = time.Hour, time.Hour }))
	w.settle(ids[1])
	for n := range int64(3) {
		w.server.Do("CLIENT", "KILL", "ID", w.readerIDs()[0])
		id := w.append(1)[0]
		wait.For(t, "it is back", func() bool { return m.Stats().Reconnects == n+1 && j.times(id) == 1 })
	}
	w.settle(ids[1])
	if p := w.pending()[0]; p.ID != ids[1] || p.Attempts != 2 || j.times(ids[1]) != 1 {
		t.Errorf("pending = %+v and handled %d times, want 2 deliveries and 1", p, j.times(ids[1]))
	}
}

// Dead moves a record at its first attempt, even when attempts have no limit.
func TestDeadReplyNeedsNoFurtherAttempt(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(3)
	j := journal{then: func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[1] {
			return fmt.Errorf("parse: %w", evtlog.Dead("no such event"))
		}
		return nil
	}}
	began := time.Now().Add(-time.Second)
	m := w.start("a", j.handle, with(func(c *Config) { c.MaxDeliveries = -1 }))
	w.settle()
	equalIDs(t, "handled", j.ids(), ids)
	letters := w.records(w.deadLog())
	if len(letters) != 1 {
		t.Fatalf("%d dead letters, want 1", len(letters))
	}
	for name, want := range map[string]string{redislog.FieldAttempts: "1", redislog.FieldGroup: testGroup, redislog.FieldOrigin: ids[1].String(), redislog.FieldReason: "parse: no such event"} {
		if got, _ := letters[0].Get(name); got != want {
			t.Errorf("letter has %s = %q, want %q", name, got, want)
		}
	}
	for _, name := range []string{redislog.FieldFirst, redislog.FieldLast} {
		v, _ := letters[0].Get(name)
		if at, ok := parseTime(v); !ok || at.Before(began) || at.After(time.Now()) {
			t.Errorf("letter has %s = %q", name, v)
		}
	}
	if s := m.Stats(); s.Dead != 1 || s.Failed != 1 || s.Acked != 3 {
		t.Errorf("Stats = %+v", s)
	}
}

// The pause of a handler stands in place of the backoff, in both directions.
func TestRetryAfterOverridesBackoff(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(2)
	const long = 300 * time.Millisecond
	j := journal{then: func(_ context.Context, d evtlog.Delivery) error {
		switch {
		case d.Attempts > 1:
			return nil
		case d.ID == ids[0]:
			return evtlog.RetryAfter(long, errors.New("later"))
		}
		return evtlog.RetryAfter(0, errors.New("at once"))
	}}
	began := time.Now()
	slow := with(func(c *Config) { c.RetryMin, c.RetryMax = time.Hour, time.Hour })
	w.start("a", j.handle, slow)
	w.settle()
	if took := time.Since(began); took < long {
		t.Errorf("the record was offered again after %s, asked for %s", took, long)
	}
	if got := j.ids(); j.times(ids[0]) != 2 || j.times(ids[1]) != 2 {
		t.Errorf("offered %v", got)
	}
}

// A record from the archive is replied for like any other.
func TestRepliesForArchivedRecords(t *testing.T) {
	t.Parallel()
	w, ids, arch := late(t, 4, 3)
	j := journal{then: func(_ context.Context, d evtlog.Delivery) error {
		switch {
		case d.ID == ids[0]:
			return evtlog.Dead("unreadable")
		case d.ID == ids[1] && d.Attempts == 1:
			return evtlog.RetryAfter(0, nil)
		}
		return nil
	}}
	w.start("a", j.handle, w.withArchive(arch), with(func(c *Config) { c.RetryMin, c.RetryMax = time.Hour, time.Hour }))
	w.settle()
	if j.len() != 5 || j.times(ids[1]) != 2 {
		t.Errorf("offered %v", j.ids())
	}
	letters := w.records(w.deadLog())
	if len(letters) != 1 {
		t.Fatalf("%d dead letters, want 1", len(letters))
	}
	if origin, _ := letters[0].Get(redislog.FieldOrigin); origin != ids[0].String() {
		t.Errorf("the letter is of %s, want %s", origin, ids[0])
	}
}

// redrive queues n records as retried dead letters.
func (w *world) redrive(n int) (ids []evtid.ID) {
	w.t.Helper()
	for i := range n {
		r := evtlog.Record{ID: tid(i + 1), Fields: []evtlog.Field{evtlog.F("n", fmt.Sprint(i))}}
		if ok, err := w.log.Group(testGroup).AddRedrive(w.t.Context(), r.ID, r, 1<<20); !ok {
			w.t.Fatal(err)
		}
		ids = append(ids, r.ID)
	}
	return ids
}

func (w *world) redriven() bool {
	signals, err := w.log.Group(testGroup).Signals(w.t.Context())
	return err == nil && !signals.Redrive
}

func TestRedrivesAreHandledOnceOldestFirst(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var j journal
	for _, name := range []string{"a", "b"} {
		<-w.start(name, j.handle, with(func(c *Config) { c.FetchSize = 7 })).ready
	}
	ids := w.redrive(50)
	w.settle()
	equalIDs(t, "handled", j.ids(), ids)
}

func TestFailedRedriveIsDeadLetteredAgain(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.redrive(2)
	j, _ := failing(ids[0])
	w.start("", j.handle, ordered(4), with(func(c *Config) { c.MaxDeliveries = 3 }))
	w.settle()
	equalIDs(t, "handled", j.ids(), []evtid.ID{ids[0], ids[0], ids[0], ids[1]})
	w.wantOneLetter(ids[0])
}

func TestRedriveThatCrashesProcessIsDeadLetteredAgain(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, kills := w.redrive(4), 0
	for kills < 5 && w.child("a", "2", 3, func(string) bool { return w.redriven() }) {
		kills++
	}
	if kills != 3 {
		t.Errorf("it ended the process %d times, want 3", kills)
	}
	w.wantOneLetter(ids[2])
}

func (w *world) wantOneLetter(origin evtid.ID) {
	w.t.Helper()
	letters := w.records(w.deadLog())
	if len(letters) != 1 || !slices.Contains(letters[0].Fields, evtlog.F(redislog.FieldOrigin, origin.String())) {
		w.t.Errorf("the letters are %v, want one of %s", letters, origin)
	}
}
