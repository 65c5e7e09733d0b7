package lifecycle

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// sharedExpiry is the stored state and the log of several writers, which a test calls in turn.
type sharedExpiry struct {
	stored StoredExpiry
	log    strings.Builder
}

func (s *sharedExpiry) Expiry(ctx context.Context) (StoredExpiry, error) { return s.stored, ctx.Err() }

func (s *sharedExpiry) SwapExpiry(_ context.Context, _, next StoredExpiry) (bool, error) {
	s.stored = next
	return true, nil
}

func (s *sharedExpiry) startWriter(t *testing.T, expire time.Duration) *Policy {
	t.Helper()
	p := &Policy{
		Stream: Stream{Redis: new(redislog.Client).Log("q/s")}, Expire: expire, Store: s, Logger: slog.New(slog.NewTextHandler(&s.log, nil)),
		CheckStream: func(context.Context, time.Duration) error { return nil },
		WouldDelete: func(context.Context) (bool, error) { return false, nil },
	}
	if err := p.Adopt(t.Context()); err != nil {
		t.Fatal(err)
	}
	return p
}

func TestClockIsAcceptedAfterAnHourOfRunningTime(t *testing.T) {
	var s sharedExpiry
	began := time.Now()
	want := func(p *Policy, after time.Duration, accepted bool) {
		t.Helper()
		if got, err := p.accept(t.Context(), began.Add(after)); got != accepted || err != nil {
			t.Fatalf("after %s: accepted is %t, %v, with %+v", after, got, err, s.stored)
		}
	}
	const day, year = 24 * time.Hour, 365 * 24 * time.Hour
	a, b := s.startWriter(t, day), s.startWriter(t, day)
	want(a, 6*day, true)
	want(a, 12*day, true)
	for _, ran := range []time.Duration{0, 40 * time.Minute} { // two writers do not count twice
		want(a, year+ran, false)
		want(b, year+ran, false)
	}
	if !strings.Contains(s.log.String(), "expiry is postponed") {
		t.Error("no warning was logged")
	}
	restarted := s.startWriter(t, day)
	want(restarted, year+day, false)
	want(restarted, year+day+19*time.Minute, false)
	want(restarted, year+day+20*time.Minute, true)

	want(restarted, 13*day, true) // a corrected clock restores the protection
	want(restarted, year, false)
}

func TestOldWriterRespectsALongerExpire(t *testing.T) {
	for _, longer := range []time.Duration{2 * time.Hour, 0} {
		var s sharedExpiry
		old := s.startWriter(t, time.Hour)
		s.startWriter(t, longer)
		if _, err := old.accept(t.Context(), time.Now()); !errors.As(err, new(*evtlog.ConfigError)) || s.stored.Expire != longer {
			t.Errorf("after a change to %s, the old writer got %v, and left %+v", longer, err, s.stored)
		}
	}
}

func TestRemovedExpireIsStoredAfterATimeout(t *testing.T) {
	var s sharedExpiry
	old := s.startWriter(t, time.Hour)
	p := &Policy{Stream: old.Stream, Store: &s, CheckStream: old.CheckStream}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if p.Adopt(ended) == nil {
		t.Fatal("Adopt succeeded without the archive")
	}
	if _, err := p.Cutoff(t.Context()); err != nil || s.stored.Expire != 0 {
		t.Errorf("the stored Expire is %s (%v), want 0", s.stored.Expire, err)
	}
}
