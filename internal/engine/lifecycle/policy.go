package lifecycle

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/suggest"
)

// Expiry deletes records for good, and depends on two inputs that can be wrong: a writer's Expire and
// the clock. This file checks both against what the archive remembers.

const (
	// maxClockStep is the largest advance of the clock that expiry accepts immediately.
	maxClockStep = 7 * 24 * time.Hour
	// clockProbation is the running time after which expiry accepts a larger advance.
	clockProbation = time.Hour
	// ProbationStep is how often that running time is stored, so that it adds up across restarts.
	ProbationStep = time.Minute
	// clockRefresh is how often the accepted time is stored.
	clockRefresh = time.Hour
)

// StoredExpiry is what the archive remembers about a stream's expiry. The zero value means that the
// stream never had an Expire or a KeepFinished.
type StoredExpiry struct {
	// Expire is the stored setting, or zero. No writer deletes a younger record.
	Expire time.Duration `json:"expire_ns,omitempty"`
	// KeepFinished is the setting of the stream's entities, or zero. It was last set or shortened at
	// KeepSinceMS, in Unix milliseconds.
	KeepFinished time.Duration `json:"keep_finished_ns,omitempty"`
	KeepSinceMS  int64         `json:"keep_since_ms,omitempty"`
	// ClockMS is the last accepted time, in Unix milliseconds.
	ClockMS int64 `json:"clock_ms,omitempty"`
	// Waited is how long writers have run with a clock that is too far ahead of ClockMS.
	Waited time.Duration `json:"waited_ns,omitempty"`
}

// allows reports whether expire deletes nothing that the stored setting keeps.
func (s StoredExpiry) allows(expire time.Duration) bool {
	return expire == 0 || s.Expire != 0 && s.Expire <= expire
}

// withExpire changes the setting. The effect of a shorter one was checked or confirmed at the time now,
// so that time is accepted too.
func (s StoredExpiry) withExpire(expire time.Duration, now time.Time) StoredExpiry {
	if !s.allows(expire) {
		return StoredExpiry{Expire: expire, ClockMS: now.UnixMilli()}
	}
	s.Expire = expire
	return s
}

// withClock returns the state after a reading of the clock, and whether expiry may use the reading. ran
// is the running time since s was stored.
func (s StoredExpiry) withClock(now time.Time, ran time.Duration) (next StoredExpiry, accepted bool) {
	step := now.Sub(time.UnixMilli(s.ClockMS))
	if step > maxClockStep && s.Waited+ran < clockProbation {
		if ran >= ProbationStep {
			s.Waited += ran
		}
		return s, false
	}
	if step.Abs() >= clockRefresh {
		s.ClockMS = now.UnixMilli()
	}
	s.Waited = 0
	return s, true
}

// ExpiryStore keeps a [StoredExpiry] in the archive. Package internal/actors/positions implements it.
type ExpiryStore interface {
	// Expiry reads the stored value, and changes nothing.
	Expiry(ctx context.Context) (StoredExpiry, error)
	// SwapExpiry replaces prev with next, and creates the stream if necessary. If it returns false,
	// read the stored value and try again.
	SwapExpiry(ctx context.Context, prev, next StoredExpiry) (swapped bool, err error)
}

// updateExpiry stores and returns the result of change, which may be called more than once.
func updateExpiry(ctx context.Context, store ExpiryStore, change func(StoredExpiry) (StoredExpiry, error)) (StoredExpiry, error) {
	for {
		prev, err := store.Expiry(ctx)
		if err != nil {
			return prev, err
		}
		next, err := change(prev)
		if err != nil {
			return prev, err
		}
		if next == prev {
			return next, nil
		}
		swapped, err := store.SwapExpiry(ctx, prev, next)
		if err != nil {
			return prev, err
		}
		if swapped {
			return next, nil
		}
	}
}

// ConfirmExpire stores an operator's setting, whatever it will delete.
func ConfirmExpire(ctx context.Context, store ExpiryStore, expire time.Duration) error {
	_, err := updateExpiry(ctx, store, func(s StoredExpiry) (StoredExpiry, error) { return s.withExpire(expire, time.Now()), nil })
	return err
}

// Policy decides which records one writer may expire. Set all exported fields before the first call.
// Its methods are safe for concurrent use.
type Policy struct {
	Stream Stream
	// Expire is the writer's configured value, or zero.
	Expire time.Duration
	// KeepFinished replaces Expire, WouldDelete and CheckStream in the policy for finished entities.
	KeepFinished time.Duration
	Store        ExpiryStore
	// WouldDelete reports whether any record or dead letter was older than Expire when the stream was opened.
	WouldDelete func(context.Context) (bool, error)
	// CheckStream returns an [*evtlog.ConfigError] if the stream must not have the given Expire.
	CheckStream func(ctx context.Context, expire time.Duration) error
	Logger      *slog.Logger
	// Directory is the path of the data directory, or "".
	Directory string

	mu sync.Mutex
	// adopted is true once Expire was stored. A writer does that only once, so that it does not undo the
	// change of an operator or a newer release.
	adopted bool
	// adoptFailed is true if the latest call of Adopt returned an error.
	adoptFailed atomic.Bool
	// waiting is the stored state during a probation of the clock, and zero otherwise. This process first
	// saw that state at waitingSince.
	waiting      StoredExpiry
	waitingSince time.Time
}

// Adopt makes the writer's Expire the stored setting. It returns an [*evtlog.ConfigError] instead if
// Expire is new or shorter, and would delete existing records.
func (p *Policy) Adopt(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, err := updateExpiry(ctx, p.Store, func(s StoredExpiry) (StoredExpiry, error) { return p.propose(ctx, s) })
	p.adoptFailed.Store(err != nil)
	if err != nil {
		return err
	}
	p.adopted = true
	return nil
}

// propose returns the state to store so that the writer may use its Expire.
func (p *Policy) propose(ctx context.Context, s StoredExpiry) (StoredExpiry, error) {
	if p.KeepFinished != 0 {
		return p.proposeKeepFinished(s), nil
	}
	if err := p.CheckStream(ctx, p.Expire); err != nil {
		return s, err
	}
	wasDeleted := s == StoredExpiry{}
	if p.adopted && !wasDeleted {
		if !s.allows(p.Expire) {
			return s, p.refusal(s, "another process has changed the setting")
		}
		return s, nil
	}
	if !s.allows(p.Expire) {
		deletes, err := p.WouldDelete(ctx)
		if err != nil {
			return s, err
		}
		if deletes {
			return s, p.refusal(s, "this value would permanently delete existing records")
		}
	}
	return s.withExpire(p.Expire, time.Now()), nil
}

func (p *Policy) refusal(s StoredExpiry, reason string) error {
	stored := "forever"
	if s.Expire != 0 {
		stored = "for " + s.Expire.String()
	}
	preview := suggest.Run(fmt.Sprintf("evtlog stream configure %s --expire %s --dry-run", p.Stream.name(), p.Expire), p.Directory)
	return &evtlog.ConfigError{
		Field: "Expire", Value: p.Expire.String(), Reason: fmt.Sprintf("%s (%s keeps its records %s)", reason, p.Stream.name(), stored),
		Hint: "correct the value (m means minutes), or " + preview + " and then confirm with --yes or Admin.ChangeSettings",
	}
}

// Cutoff returns the newest ID that may be deleted from the stream and its dead-letter streams, or the
// zero ID. That ID has expired according to both Redis's clock and this process's clock. The error is an
// [*evtlog.ConfigError] if the stored setting does not allow Expire.
func (p *Policy) Cutoff(ctx context.Context) (evtid.ID, error) {
	if p.Expire == 0 && p.adoptFailed.Load() { // the archive may still store the Expire of an earlier release
		return evtid.ID{}, p.Adopt(ctx)
	}
	if p.Expire == 0 {
		return evtid.ID{}, nil
	}
	now := time.Now() // without the test clock, whose advances are no jumps
	accepted, err := p.accept(ctx, now)
	if err != nil {
		return evtid.ID{}, err
	}
	if !accepted {
		return evtid.ID{}, nil
	}
	server, err := p.Stream.Redis.Time(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	local := now.Add(p.Stream.Redis.Clock().Ahead())
	return evtid.Earlier(newestExpiredID(server, p.Expire), newestExpiredID(local, p.Expire)), nil
}

// accept checks Expire and a reading of the clock against the stored state, and updates that state.
func (p *Policy) accept(ctx context.Context, now time.Time) (accepted bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	stored, err := updateExpiry(ctx, p.Store, func(s StoredExpiry) (StoredExpiry, error) {
		s, err := p.propose(ctx, s)
		if err != nil {
			return s, err
		}
		var ran time.Duration
		if s == p.waiting { // otherwise the wait begins now, or another writer has counted the time
			ran = now.Sub(p.waitingSince) // by the monotonic clock
		}
		s, accepted = s.withClock(now, ran)
		return s, nil
	})
	if err != nil {
		return false, err
	}
	p.adopted = true
	switch {
	case accepted:
		p.waiting = StoredExpiry{}
	case stored != p.waiting:
		p.waiting, p.waitingSince = stored, now
		p.Logger.Warn("expiry is postponed, because the clock has advanced by more than a week; if the clock is wrong, stop this process and correct it",
			"stream", p.Stream.name(), "before", time.UnixMilli(stored.ClockMS), "now", now, "resumes_in", (clockProbation - stored.Waited).Round(time.Minute))
	}
	return accepted, nil
}

// IsWaiting reports whether expiry is paused after a jump of the clock. Call [Policy.Cutoff] once per
// [ProbationStep] during that pause.
func (p *Policy) IsWaiting() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.waiting != StoredExpiry{}
}

// CountThrough counts the records up to the given ID in all tiers, and may stop once it has found enough.
// It does not recover the stream, so it changes nothing.
func (s Stream) CountThrough(ctx context.Context, through evtid.ID, enough int64) (n int64, err error) {
	var counted evtid.ID
	for counted.Less(through) && n < enough {
		page, _, err := s.Redis.Page(ctx, counted, through, pageSize)
		if err != nil {
			return 0, err
		}
		watermark, err := s.Archive.Watermark(ctx, s.name()) // read after the page, to include a concurrent trim
		if err != nil {
			return 0, err
		}
		switch archived := evtid.Earlier(watermark, through); {
		case counted.Less(archived):
			found, err := s.countArchived(ctx, counted, archived, enough-n)
			if err != nil {
				return 0, err
			}
			n, counted = n+found, archived
		case len(page) > 0:
			n, counted = n+int64(len(page)), page[len(page)-1].ID
		default:
			return n, nil
		}
	}
	return n, nil
}

func (s Stream) countArchived(ctx context.Context, after, to evtid.ID, enough int64) (n int64, err error) {
	for after.Less(to) && n < enough {
		counts, err := s.Archive.Count(ctx, s.name(), []evtid.ID{after, to})
		if err != nil {
			return 0, err
		}
		for _, c := range counts {
			n += c.Records
			to = c.After
		}
	}
	return n, nil
}
