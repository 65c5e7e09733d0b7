package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog/evtid"
)

// The removal of finished entities depends on a setting and on the clock, as expiry does, and shares its
// check of the clock.

const (
	// MinKeepFinished is the shortest KeepFinished. A new or shorter value also takes effect only after this
	// time, so that a mistaken value can always be corrected before it removes anything.
	MinKeepFinished = 24 * time.Hour
	// maxRemovalStep is the longest time between two batches of finished keys.
	maxRemovalStep = 24 * time.Hour
)

var errClockJump = errors.New("the clock has advanced by more than a week; if the clock is wrong, stop this process within an hour and correct it")

// FinishedCutoff says which finished keys are old enough to be removed.
type FinishedCutoff struct {
	// Through is the newest ID that the last record of such a key can have. It advances in steps, because
	// each removal rewrites Parquet files and rebuilds views.
	Through evtid.ID
	// Postponed is the reason why no key may be removed yet, or nil.
	Postponed error
}

// proposeKeepFinished is [Policy.propose] for KeepFinished.
func (p *Policy) proposeKeepFinished(s StoredExpiry) StoredExpiry {
	now := p.Stream.Redis.Clock().Now().UnixMilli()
	s.KeepSinceMS = min(s.KeepSinceMS, now) // a clock that was once far ahead must not postpone removals for years
	isNew := s.KeepFinished == 0
	if p.adopted && !isNew {
		return s
	}
	if isNew {
		s.ClockMS = time.Now().UnixMilli()
	}
	if isNew || p.KeepFinished < s.KeepFinished {
		s.KeepSinceMS = now
	}
	s.KeepFinished = p.KeepFinished
	return s
}

// ClearKeepFinished records that a release without KeepFinished has started, so that the next value counts as
// new. Otherwise the waiting time of a mistaken release would elapse while that release is rolled back.
func ClearKeepFinished(ctx context.Context, store ExpiryStore, now time.Time) error {
	_, err := updateExpiry(ctx, store, func(s StoredExpiry) (StoredExpiry, error) {
		if s.KeepFinished != 0 {
			s.KeepFinished, s.KeepSinceMS = 0, now.UnixMilli()
		}
		return s, nil
	})
	return err
}

// FinishedCutoff applies the longer of KeepFinished and the stored setting to the earlier of Redis's clock
// and this process's clock. Call it about once an hour, and once per [ProbationStep] while it is postponed.
func (p *Policy) FinishedCutoff(ctx context.Context) (FinishedCutoff, error) {
	local := time.Now() // without the test clock, whose advances are no jumps
	accepted, err := p.accept(ctx, local)
	if err != nil {
		return FinishedCutoff{}, err
	}
	stored, err := p.Store.Expiry(ctx)
	if err != nil {
		return FinishedCutoff{}, err
	}
	server, err := p.Stream.Redis.Time(ctx)
	if err != nil {
		return FinishedCutoff{}, err
	}
	now := local.Add(p.Stream.Redis.Clock().Ahead())
	if server.Before(now) {
		now = server
	}
	cutoff := stored.finishedCutoff(p.KeepFinished, now)
	if !accepted {
		cutoff.Postponed = errClockJump
	}
	return cutoff, nil
}

func (s StoredExpiry) finishedCutoff(configured time.Duration, now time.Time) (c FinishedCutoff) {
	keep := max(configured, s.KeepFinished)
	c.Through, _ = evtid.Before(now.Add(-keep).Truncate(min(keep/24, maxRemovalStep))) // zero if that is before all IDs
	if effective := time.UnixMilli(s.KeepSinceMS).Add(MinKeepFinished); now.Before(effective) {
		c.Postponed = fmt.Errorf("a new or shorter KeepFinished of %s takes effect at %s; if the keys must stay, correct Finished or KeepFinished before then", s.KeepFinished, effective.UTC().Format(time.RFC3339))
	}
	return c
}
