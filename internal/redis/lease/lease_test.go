package lease

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// These tests run in simulated time, which a Redis server does not follow. Package redislog tests the real store.

type memoryStore struct {
	mu       sync.Mutex
	holder   string
	end      time.Time
	requests int
	// reply, if not nil, runs after a successful Acquire, and can delay or lose its reply.
	reply func(context.Context) error
}

func (s *memoryStore) Acquire(ctx context.Context, owner string, ttl time.Duration) (bool, error) {
	s.mu.Lock()
	s.requests++
	held := s.holder == owner || !time.Now().Before(s.end)
	if held {
		s.holder, s.end = owner, time.Now().Add(ttl)
	}
	s.mu.Unlock()
	if held && s.reply != nil {
		err := s.reply(ctx)
		return err == nil, err
	}
	return held, nil
}

func (s *memoryStore) Release(ctx context.Context, owner string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests++
	if s.holder == owner && ctx.Err() == nil {
		s.end = time.Time{}
	}
	return ctx.Err()
}

var errNoReply = errors.New("no reply")

func loseReply(context.Context) error { return errNoReply }

func pass(d time.Duration) { <-time.After(d) }

// withTwoOwners runs a test with two owners of a free lease.
func withTwoOwners(t *testing.T, test func(t *testing.T, s *memoryStore, a, b *Lease)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &memoryStore{}
		test(t, s, New(s, Config{}), New(s, Config{}))
	})
}

func wantHeld(t *testing.T, acquire func(context.Context) (bool, error), want bool) {
	t.Helper()
	if held, err := acquire(t.Context()); held != want || err != nil {
		t.Fatalf("held = %v, %v; want %v", held, err, want)
	}
}

func wantRenewal(t *testing.T, l *Lease, want error) {
	t.Helper()
	if err := l.Renew(t.Context()); !errors.Is(err, want) {
		t.Fatalf("Renew = %v, want %v", err, want)
	}
	if valid := l.Valid(time.Now()); valid == errors.Is(want, ErrLost) {
		t.Fatalf("Valid = %v after the result %v", valid, want)
	}
}

func TestHoldAsksOncePerInterval(t *testing.T) {
	withTwoOwners(t, func(t *testing.T, s *memoryStore, a, b *Lease) {
		for range 10 {
			wantHeld(t, a.Hold, true)
			wantHeld(t, b.Hold, false)
			pass(a.RenewInterval() / 2)
		}
		if s.requests != 10 {
			t.Errorf("%d requests, want five of each owner", s.requests)
		}
		a.Release(t.Context())
		wantHeld(t, b.Hold, true)
		wantHeld(t, a.Hold, false)
	})
}

func TestValidityIsCountedFromTheRequest(t *testing.T) {
	withTwoOwners(t, func(t *testing.T, s *memoryStore, a, _ *Lease) {
		s.reply = func(context.Context) error { pass(time.Second); return nil }
		wantHeld(t, a.Acquire, true)
		if !a.Valid(s.end.Add(-1)) || a.Valid(s.end) {
			t.Error("the lease does not end when it ends in the store")
		}
	})
}

func TestLeaseOutlastsAFailedRenewal(t *testing.T) {
	withTwoOwners(t, func(t *testing.T, s *memoryStore, a, _ *Lease) {
		wantHeld(t, a.Acquire, true)
		for range 3 {
			s.reply = loseReply
			pass(a.RenewInterval())
			wantRenewal(t, a, errNoReply)
			s.reply = nil
			pass(a.RenewInterval())
			wantRenewal(t, a, nil)
		}
	})
}

func TestLossIsFinalUntilAcquire(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*memoryStore){
		"the holder was frozen": func(*memoryStore) { pass(DefaultTTL) },
		"another owner":         func(s *memoryStore) { s.holder = "another" },
		"a late reply": func(s *memoryStore) {
			s.reply = func(context.Context) error { pass(DefaultTTL - time.Second); return nil }
		},
		"no reply": func(s *memoryStore) {
			s.reply = func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTwoOwners(t, func(t *testing.T, s *memoryStore, a, _ *Lease) {
				wantHeld(t, a.Acquire, true)
				pass(time.Second)
				fault(s)
				wantRenewal(t, a, ErrLost)
				s.reply, s.end = nil, time.Time{}
				wantRenewal(t, a, ErrLost)
				wantHeld(t, a.Acquire, true)
				wantRenewal(t, a, nil)
			})
		})
	}
}

func TestRunningRenewalDoesNotUndoARelease(t *testing.T) {
	withTwoOwners(t, func(t *testing.T, s *memoryStore, a, _ *Lease) {
		wantHeld(t, a.Acquire, true)
		s.reply = func(ctx context.Context) error { a.Release(ctx); return nil }
		if err := a.Renew(t.Context()); a.Valid(time.Now()) {
			t.Errorf("the released lease is valid; Renew = %v", err)
		}
	})
}

func TestReleaseAfterALostReplyAndACancellation(t *testing.T) {
	withTwoOwners(t, func(t *testing.T, s *memoryStore, a, b *Lease) {
		ctx, cancel := context.WithCancel(t.Context())
		s.reply = loseReply
		if _, err := a.Acquire(ctx); !errors.Is(err, errNoReply) {
			t.Error(err)
		}
		s.reply = nil
		cancel()
		a.Release(ctx)
		a.Release(ctx)
		if s.requests != 2 {
			t.Errorf("%d requests, want none for the second release", s.requests)
		}
		wantHeld(t, b.Acquire, true)
	})
}

func TestKeepRenewsUntilTheRelease(t *testing.T) {
	withTwoOwners(t, func(t *testing.T, _ *memoryStore, a, b *Lease) {
		wantHeld(t, a.Acquire, true)
		release := a.Keep(t.Context())
		pass(10 * DefaultTTL)
		wantHeld(t, b.Acquire, false)
		release()
		pass(a.RenewInterval())
		wantHeld(t, b.Acquire, true)
	})
}
