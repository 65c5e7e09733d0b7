package delay_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestErasureRemovesRecordsThatWait(t *testing.T) {
	inEachTier(t, func(t *testing.T, w *testEnv, keep evtlog.Keep) {
		p, h := w.start(keep), w.handler(day)
		due, waiting := w.add(2*day, 2), w.add(time.Hour, 20)
		p.archiveAndTrim()
		h.errs = map[evtid.ID]error{due[0]: evtlog.RetryAfter(time.Hour, errors.New("it stays pending"))}
		member := p.consume(h, day)
		h.await(due)
		if !keep.All() {
			wait.For(t, "the catch-up stream", func() bool { return w.inCatchUpStream(waiting[13]) })
		}

		erased, err := p.stream.Erase(w.ctx, "3")
		must(t, err)
		if erased != 2 || w.inCatchUpStream(waiting[3]) || w.inCatchUpStream(waiting[13]) {
			t.Fatalf("%d records are erased, or the catch-up stream still has one", erased)
		}
		must(t, member.Stop(w.ctx))

		h = w.handler(short)
		p.consume(h, short)
		h.await(due[:1], waiting[:3], waiting[4:13], waiting[14:])
		if attempts := h.all()[0].Attempts; attempts != 2 {
			t.Errorf("the pending record came with attempt %d", attempts)
		}
	})
}

func TestErasureRemovesAPendingRecord(t *testing.T) {
	w := newTestEnv(t)
	p, h := w.start(evtlog.KeepLast(1)), w.handler(day)
	due := w.add(2*day, 4)
	w.add(time.Hour, 1)
	p.archiveAndTrim()
	h.errs = map[evtid.ID]error{due[3]: evtlog.RetryAfter(time.Hour, errors.New("it stays pending"))}
	p.consume(h, day)
	h.await(due)
	_, err := p.stream.Erase(w.ctx, "3")
	must(t, err)
	if w.inCatchUpStream(due[3]) {
		t.Error("the catch-up stream still contains the record")
	}
	for r, err := range p.stream.Key("3").Read(w.ctx, evtlog.Window{}) {
		t.Errorf("a read returns %v, %v", r, err)
	}
}

func TestRunningConsumerContinuesAfterAnErasure(t *testing.T) {
	w := newTestEnv(t)
	p, h := w.start(evtlog.KeepLast(1)), w.handler(day)
	first, soon := w.add(day-time.Second, 1), w.add(day-2*time.Second, 1)
	w.add(time.Hour, 10)
	p.archiveAndTrim()
	consumerSetups["plain"].start(p, h)
	_, err := w.open(runtime.StreamConfig{ReadOnly: true, Archive: w.store}).stream.Erase(w.ctx, "3")
	must(t, err)
	h.await(first, soon)
}

// Consume normally rejects a delay above Expire, but it cannot do so if only another process sets
// Expire. Records can then expire before they are due.
func TestExpiryRemovesRecordsThatWait(t *testing.T) {
	t.Parallel()
	for title, handled := range map[string]int{"before the first record": 0, "later": 2} {
		t.Run(title, func(t *testing.T) {
			w := newTestEnv(t)
			p := w.start(evtlog.KeepLast(1))
			due, expired, kept := w.add(5*day, handled), w.add(2*day, 5), w.add(time.Hour, 5)
			p.archiveAndTrim()
			h := w.handler(3 * day)
			p.consume(h, 3*day)
			h.await(due)
			p.drain()
			p.stop()
			if !w.inCatchUpStream(expired[0]) {
				t.Fatal("the catch-up stream lacks the records")
			}

			cfg := runtime.StreamConfig{Name: name, Archive: w.store, Durability: runtime.Batch(10_000), Expire: day}
			must(t, fixture.ConfirmExpire(w.ctx, w.redis.URL(), cfg))
			p = w.open(cfg)
			wait.For(t, "the expiry", func() bool { return !slices.ContainsFunc(expired, w.inCatchUpStream) })
			h = w.handler(short)
			p.consume(h, short)
			h.await(kept)
			wait.For(t, "the report", func() bool { return p.lostByGroup(expired[0]) && p.lostByGroup(expired[4]) })
		})
	}
}
