package lifecycle

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

func TestFinishedCutoffAdvancesDailyAndRespectsALongerSetting(t *testing.T) {
	const day = 24 * time.Hour
	midnight := time.Date(2030, 6, 1, 0, 0, 0, 0, time.UTC)
	stored := StoredExpiry{KeepFinished: 90 * day}
	for _, c := range []struct{ configured, after, age time.Duration }{
		{90 * day, 0, 90 * day},
		{90 * day, 23 * time.Hour, 90 * day},
		{90 * day, day, 89 * day},
		{day, 0, 90 * day},
		{100 * day, 0, 100 * day},
	} {
		got := stored.finishedCutoff(c.configured, midnight.Add(c.after)).Through.Next().Time()
		if want := midnight.Add(-c.age); !got.Equal(want) {
			t.Errorf("%+v: keys from before %s are removed, want %s", c, got, want)
		}
	}
}

func TestFinishedCutoffIsPostponedAfterAJumpOfTheClock(t *testing.T) {
	t.Parallel()
	client, err := redislog.Open(t.Context(), redislog.Config{URL: redistest.Start(t).URL(), DialTimeout: time.Hour, CommandTimeout: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	lastYear := time.Now().AddDate(-1, 0, 0).UnixMilli()
	for waited, want := range map[time.Duration]error{0: errClockJump, clockProbation: nil} {
		store := &sharedExpiry{stored: StoredExpiry{KeepFinished: MinKeepFinished, KeepSinceMS: lastYear, ClockMS: lastYear, Waited: waited}}
		p := &Policy{Stream: Stream{Redis: client.Log("q/s")}, KeepFinished: MinKeepFinished, Store: store, Logger: slog.New(slog.DiscardHandler)}
		if cutoff, err := p.FinishedCutoff(t.Context()); err != nil || !errors.Is(cutoff.Postponed, want) {
			t.Errorf("after waiting for %s, the cutoff is %+v, %v; want the reason %v", waited, cutoff, err, want)
		}
	}
}
