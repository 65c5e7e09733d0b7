package committed

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// openReader opens the stream read-only in another runtime. store is nil for a reader without the archive.
func (b *bank) openReader(store archive.Archive) *runtime.Stream {
	b.t.Helper()
	rt, err := runtime.Start(b.t.Context(), runtime.Config{
		Redis: runtime.Redis{URL: b.server.URL(), DialTimeout: time.Hour, CommandTimeout: time.Hour}, Logger: slog.New(slog.DiscardHandler),
	})
	b.check(err)
	b.t.Cleanup(func() { rt.Stop(context.Background()) })
	return evtlogtest.Open(b.t, rt, runtime.StreamConfig{Name: payments, ReadOnly: true, Archive: store, ExternalArchive: store == nil})
}

// expectVisible fails unless every kind of read returns exactly the given records.
func (b *bank) expectVisible(s *runtime.Stream, want ...evtlog.ID) {
	b.t.Helper()
	ctx, newest := wait.Context(b.t), want[len(want)-1]
	for _, log := range []runtime.Log{s, s.Key(payee)} {
		for _, w := range []evtlog.Window{{To: evtid.Max, Reverse: true}, {To: evtid.Max}, {}, {Reverse: true}} {
			var got []evtlog.ID
			for r, err := range log.Read(ctx, w) {
				b.check(err)
				got = append(got, r.ID)
			}
			if w.Reverse {
				slices.Reverse(got)
			}
			if !slices.Equal(got, want) {
				b.t.Errorf("%T.Read(%+v) returned %v, want %v", log, w, got, want)
			}
		}
		if last, err := log.Last(ctx); last != newest {
			b.t.Errorf("%T.Last returned %v, %v, want %v", log, last, err, newest)
		}
	}
	if end, err := s.Admin().End(ctx); end != newest {
		b.t.Errorf("End returned %v, %v, want %v", end, err, newest)
	}
}

// followIDs starts a follower, and returns once it has received the first record. An error arrives as the zero ID.
func (b *bank) followIDs(log runtime.Log) <-chan evtlog.ID {
	b.t.Helper()
	ids := make(chan evtlog.ID, 100)
	go func() {
		for r := range log.Follow(b.t.Context(), evtlog.ID{}) {
			ids <- r.ID
		}
	}()
	b.expectNext(ids, b.first)
	return ids
}

func (b *bank) expectNext(ids <-chan evtlog.ID, want evtlog.ID) {
	b.t.Helper()
	if got := wait.Receive(b.t, "a record", ids); got != want {
		b.t.Fatalf("the follower received %q, want %s", got, want)
	}
}

// reopenWith changes the stream's durability, as an operator would between two runs of the writer.
func (b *bank) reopenWith(d runtime.Durability) {
	b.t.Helper()
	ctx, admin := wait.Context(b.t), b.openReader(b.archive).Admin()
	b.check(b.Close(ctx))
	b.check(admin.ChangeSettings(ctx, runtime.Settings{Batch: d != runtime.Commit}))
	b.Stream = evtlogtest.Open(b.t, b.rt, runtime.StreamConfig{Name: payments, Durability: d})
}

func TestRunningReadersLearnOfCommit(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	b.reopenWith(runtime.Batch(10_000))
	followers := map[*runtime.Stream]<-chan evtlog.ID{}
	for _, store := range []archive.Archive{b.archive, nil} {
		s := b.openReader(store)
		followers[s] = b.followIDs(s)
	}
	b.reopenWith(runtime.Commit)
	lost := b.stallAndGiveUp(b.pay)
	for s := range followers {
		b.expectVisible(s, b.first)
	}
	b.server.Do("FLUSHALL")
	b.archive.outcome <- errBroken
	later := b.appendAbove(lost)
	for _, ids := range followers {
		b.expectNext(ids, later)
	}
}

func TestRunningConsumerLearnsOfCommit(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	b.reopenWith(runtime.Batch(10_000))
	ids := make(chan evtlog.ID, 100)
	c := evtlogtest.Consume(t, b.openReader(nil).Group("credit"), func(_ context.Context, d evtlog.Delivery) error {
		ids <- d.ID
		return nil
	}, runtime.ConsumerConfig{MinIdle: time.Hour, Block: time.Hour}) // no periodic check reveals the change
	b.expectNext(ids, b.first)
	b.check(c.Drain(wait.Context(t)))
	b.reopenWith(runtime.Commit)
	id := b.stallAndGiveUp(b.pay)
	b.expectHeld(c, ids)
	b.archive.outcome <- nil
	b.expectNext(ids, id)
}

func TestReadersSkipARecordTooLargeToArchive(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	s := b.openReader(nil)
	ids := b.followIDs(s)
	b.server.Do("XADD", payments.Key(), b.first.Next().Entry(), "data", strings.Repeat("x", evtlog.MaxRecordBytes+1))
	b.check(b.pay(wait.Context(t)))
	paid := b.archivedPayments()[0]
	b.expectNext(ids, paid)
	b.expectVisible(s, b.first, paid)
}

func TestLagsAndPendingListsOmitUnarchivedRecords(t *testing.T) {
	t.Parallel()
	b := openBank(t)
	readers := []*runtime.Stream{b.Stream, b.openReader(b.archive), b.openReader(nil)}
	expect := func(want int64) {
		t.Helper()
		for i, s := range readers {
			if lag, err := s.Group("idle").Lag(t.Context()); lag.Records != want || !lag.Exact {
				t.Errorf("reader %d: the lag is %+v, %v, want %d records", i, lag, err, want)
			}
			var pending int64
			for _, err := range s.Group("busy").Pending(t.Context()) {
				b.check(err)
				pending++
			}
			if pending != want {
				t.Errorf("reader %d lists %d pending records, want %d", i, pending, want)
			}
		}
	}
	b.stallAndGiveUp(b.pay)
	b.server.Do("XGROUP", "CREATE", payments.Key(), "idle", "0")
	b.server.Do("XGROUP", "CREATE", payments.Key(), "busy", "0")
	b.server.Do("XREADGROUP", "GROUP", "busy", "member", "STREAMS", payments.Key(), ">")
	expect(1)
	b.archive.outcome <- nil
	b.archivedPayments()
	expect(2)
}

// Redis loses the stream without a restart, and a delayed append recreates it below the watermark.
// No archiver is running, so the readers must notice that by themselves.
func TestReadsIgnoreALateAppendBelowTheWatermark(t *testing.T) {
	t.Parallel()
	for name, durability := range map[string]runtime.Durability{"batch": runtime.Batch(10_000), "commit": runtime.Commit} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := openBank(t)
			b.reopenWith(durability)
			withArchive, without := b.openReader(b.archive), b.openReader(nil)
			b.expectVisible(withArchive, b.first)
			b.expectVisible(without, b.first)
			ignore := func(context.Context, evtlog.Delivery) error { return nil }
			c := evtlogtest.Consume(t, b.Group("idle"), ignore, runtime.ConsumerConfig{Block: 20 * time.Millisecond})
			b.check(c.Drain(wait.Context(t)))
			b.check(c.Stop(wait.Context(t)))
			b.check(b.pay(wait.Context(t)))
			paid := b.archivedPayments()[0]
			b.check(b.Close(wait.Context(t)))
			wipe := func() {
				b.server.Do("DEL", payments.Key())
				b.server.Do("XADD", payments.Key(), b.first.Prev().Entry(), evtlog.KeyField, payee)
			}

			wipe()
			if last, err := without.Last(t.Context()); !errors.Is(err, evtlog.ErrRecovering) {
				t.Errorf("before recovery, Last without the archive returned %v, %v", last, err)
			}
			b.expectVisible(withArchive, b.first, paid)
			if last, err := without.Last(t.Context()); !errors.Is(err, evtlog.ErrUnreachable) {
				t.Errorf("after recovery, Last without the archive returned %v, %v", last, err)
			}

			wipe()
			if lag, err := withArchive.Group("idle").Lag(t.Context()); lag.Records != 1 || lag.Oldest != paid || !lag.Exact {
				t.Errorf("the lag is %+v, %v, want only record %s", lag, err, paid)
			}
		})
	}
}
