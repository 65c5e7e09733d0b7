package streamconsumer

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// A member that stalls for MinIdle loses its entries, and rightly so. A busy machine can do that to
// any test. So the renewal is tested in parts: its interval in simulated time, and what it covers
// by the idle times that the server reports.

func TestRenewalComesThreeTimesInMinIdle(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := &touchLog{}
		ctx, cancel := context.WithTimeout(t.Context(), defaultMinIdle+time.Second)
		defer cancel()
		if holdingOne(t, log).renewLoop(ctx); len(log.commands) != 3 {
			t.Errorf("the server got %v", log.commands)
		}
	})
}

// A renewal that is under way must not reach the server after the release of its entries. Other
// members would then wait MinIdle for them.
func TestReleaseFollowsARunningRenewal(t *testing.T) {
	t.Parallel()
	log := &touchLog{}
	m := holdingOne(t, log)
	var release sync.WaitGroup
	log.delay = func() {
		release.Go(func() { m.releaseAtStop(m.workers.takeQueued()...) })
		_ = supervise.Wait(t.Context(), 100*time.Millisecond)
	}
	err := m.renew(t.Context())
	if release.Wait(); err != nil || !slices.Equal(log.commands, []string{"renew", "release"}) {
		t.Errorf("the server got %v, %v", log.commands, err)
	}
}

// touchLog notes the renewals and releases. A renewal takes delay to reach it.
type touchLog struct {
	groupLog
	delay    func()
	commands []string
}

func (l *touchLog) Renew(_ context.Context, _, _ string, ids []evtid.ID) ([]evtid.ID, error) {
	if l.delay != nil {
		l.delay()
	}
	l.commands = append(l.commands, "renew")
	return ids, nil
}

func (l *touchLog) Release(context.Context, string, string, []evtid.ID, time.Duration) error {
	l.commands = append(l.commands, "release")
	return nil
}

// holdingOne returns a member with one queued entry. It does not run.
func holdingOne(t *testing.T, log groupLog) *member {
	m := newMember(t.Context(), t.Context(), &Consumer{cfg: Config{Name: "a"}.withDefaults(), ports: ports{log: log, rnd: func() float64 { return 0 }}})
	m.workers.ready = unconfirmed(tids(1))
	return m
}

// This is the one test in which the timer of a running member causes the renewal.
func TestRunningMemberRenewsByItself(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(1)
	began, cause := make(chan struct{}), make(chan error, 1)
	first := true
	w.start("a", func(ctx context.Context, _ evtlog.Delivery) error {
		if first {
			first = false
			close(began)
			<-ctx.Done()
			cause <- context.Cause(ctx)
		}
		return nil
	}, with(func(c *Config) { c.MinIdle = 30 * time.Millisecond }))
	wait.Receive(t, "the handler", began)
	w.server.Do("XCLAIM", w.stream.Key(), testGroup, "thief", "0", ids[0].Entry())
	if err := wait.Receive(t, "a renewal", cause); !errors.Is(err, evtlog.ErrNotOwner) {
		t.Errorf("cause = %v, want evtlog.ErrNotOwner", err)
	}
}
