package delay_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// expectRejected checks that Consume rejects delay with a ConfigError that contains text.
func expectRejected(t *testing.T, p *process, delay time.Duration, text string) {
	t.Helper()
	_, err := p.group.Consume(p.ctx, p.handler(day).handle, runtime.ConsumerConfig{Delay: delay})
	if rejected, ok := errors.AsType[*evtlog.ConfigError](err); !ok || rejected.Field != "Delay" || !strings.Contains(err.Error(), text) {
		t.Fatalf("Consume with a delay of %s returns %v, want a ConfigError with %q", delay, err, text)
	}
}

// awaitDisagreement waits until a consumer of p is degraded because another consumer has changed
// the group's delay to delay.
func awaitDisagreement(p *process, delay time.Duration) {
	wait.For(p.t, "a degraded consumer", func() bool {
		for _, c := range p.rt.Health().Components {
			if c.State == notice.Degraded && c.Err != nil && strings.Contains(c.Err.Error(), "a newer consumer set "+delay.String()) {
				return true
			}
		}
		return false
	})
}

func TestConsumeRejectsADelayThatTheStreamCannotKeep(t *testing.T) {
	w := newTestEnv(t)
	for _, c := range []struct {
		stream runtime.StreamConfig
		delay  time.Duration
		text   string
	}{
		{runtime.StreamConfig{Retention: evtlog.KeepFor(day)}, day, "trimmed after 24h"},
		{runtime.StreamConfig{Retention: evtlog.KeepLast(1000)}, short, "keeps only 1000 records"},
		{runtime.StreamConfig{}, -time.Second, "negative"},
		{runtime.StreamConfig{Retention: evtlog.KeepFor(2 * day)}, day, ""},
		{runtime.StreamConfig{Retention: evtlog.KeepLast(1)}, runtime.NoDelay, ""},
		{runtime.StreamConfig{Archive: w.store, Durability: runtime.Batch(10_000), Expire: day}, day, "expire after 24h"},
		{runtime.StreamConfig{Archive: w.store, Durability: runtime.Batch(10_000), Retention: evtlog.KeepFor(time.Hour), Expire: 2 * day}, day, ""},
	} {
		p := w.open(c.stream)
		if c.text == "" {
			p.consume(w.handler(c.delay), c.delay)
		} else {
			expectRejected(t, p, c.delay, c.text)
		}
		p.stop()
	}
}

func TestNewReleaseChangesTheDelay(t *testing.T) {
	w := newTestEnv(t)
	old, h := w.start(evtlog.Keep{}), w.handler(2*day)
	old.consume(h, 2*day)
	sooner := w.add(36*time.Hour, 5)
	w.add(time.Hour, 5)

	next, nextHandler := w.start(evtlog.Keep{}), w.handler(day)
	next.consume(nextHandler, day)
	nextHandler.await(sooner)
	next.drain()
	awaitDisagreement(old, day)
	wait.For(t, "the health of the new release", func() bool { return next.rt.Health().OK() })

	old.rt.Consumers()[0].Restart() // a supervised restart must not store the old delay again
	wait.For(t, "the restart", func() bool {
		for _, c := range old.rt.Health().Components {
			if c.Restarts > 0 && c.Err != nil && strings.Contains(c.Err.Error(), "a newer consumer set") {
				return true
			}
		}
		return false
	})
	old.expectWaiting(5, day)
}

func TestRunningConsumerWithoutADelayFollowsANewOne(t *testing.T) {
	w := newTestEnv(t)
	old, h := w.start(evtlog.Keep{}), w.handler(day)
	old.consume(h, 0)
	must(t, old.group.Pause(w.ctx)) // ensures that no read is in flight when the delay changes
	must(t, w.start(evtlog.Keep{}).consume(w.handler(day), day).Stop(w.ctx))
	must(t, old.group.Resume(w.ctx))
	awaitDisagreement(old, day)
	due := w.add(2*day, 5)
	w.add(time.Hour, 5)
	h.await(due)
	old.drain()
	old.expectWaiting(5, day)
}

func TestOnlyNoDelayOrDeleteEndsADelay(t *testing.T) {
	w := newTestEnv(t)
	p := w.start(evtlog.Keep{})
	waiting := w.add(time.Hour, 5)
	must(t, p.consume(w.handler(day), day).Stop(w.ctx))
	expectRejected(t, p, 0, "would handle records too early")
	expectRejected(t, w.open(runtime.StreamConfig{ReadOnly: true, ExternalArchive: true}), 0, "would handle records too early")
	p.expectWaiting(5, day)

	h := w.handler(0)
	ending := p.consume(h, runtime.NoDelay)
	h.await(waiting)
	p.drain()
	p.expectWaiting(0, 0)
	must(t, p.consume(h, 0).Stop(w.ctx))
	must(t, ending.Stop(w.ctx))

	p.consume(h, day)
	must(t, p.group.Delete(w.ctx))
	h = w.handler(0)
	p.consume(h, 0)
	h.await(waiting)
}

// The lag is computed from cached counts of 1,000-record pages. In this test, the boundary between
// due and waiting records falls inside a page.
func TestLagDividesDueRecordsFromTheOthers(t *testing.T) {
	inEachTier(t, func(t *testing.T, w *testEnv, keep evtlog.Keep) {
		p := w.start(keep)
		setDelay := func(delay time.Duration) { must(t, p.consume(w.handler(delay), delay).Stop(w.ctx)) }
		setDelay(4 * day)
		must(t, p.group.Pause(w.ctx))
		first := w.add(3*day, 700)[0]
		w.add(36*time.Hour, 700)
		w.add(time.Hour, 700)
		p.archiveAndTrim()
		p.expectWaiting(2100, 4*day)
		for _, c := range []struct {
			delay time.Duration
			due   int64
		}{{2 * day, 700}, {day, 1400}, {time.Minute, 2100}, {2 * day, 700}} {
			setDelay(c.delay)
			lag := p.lag()
			if lag.Records != c.due || lag.NotDue != 2100-c.due || lag.Oldest != first || !lag.Exact || lag.NotDueMore {
				t.Errorf("with a delay of %s the lag is %+v", c.delay, lag)
			}
		}
	})
}

func TestProcessWithoutTheArchiveKnowsThatALaggingGroupIsUpToDate(t *testing.T) {
	w := newTestEnv(t)
	p := w.start(evtlog.KeepLast(2))
	waiting := w.add(time.Hour, 10)
	p.archiveAndTrim()
	must(t, p.consume(w.handler(day), day).Stop(w.ctx))
	wait.For(t, "the catch-up stream", func() bool { return w.inCatchUpStream(waiting[0]) })
	lag := w.open(runtime.StreamConfig{ReadOnly: true, ExternalArchive: true}).lag()
	if lag.Records != 0 || !lag.Exact || lag.Unattended || lag.NotDue != 2 || !lag.NotDueMore {
		t.Errorf("the lag is %+v", lag)
	}
}

func TestConsumeRejectsADelayThatDeadLettersDoNotOutlast(t *testing.T) {
	w := newTestEnv(t)
	p := w.open(runtime.StreamConfig{Archive: w.store, Durability: runtime.Batch(10_000), Expire: day})
	p.group = p.stream.Dead().Group("g")
	expectRejected(t, p, day, "expire after 24h")
	p.consume(w.handler(time.Hour), time.Hour)
}
