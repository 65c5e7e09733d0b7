package streamconsumer

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/supervise"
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

// onlyReleased makes a member take over the entries that were released, and no others. The member
// renews and releases by its own MinIdle.
func onlyReleased(_ *Config, p *ports) { p.log = patientLog{p.log} }

type patientLog struct{ groupLog }

// released is the idle time of an entry that a patientLog has released.
const released = time.Hour

func (l patientLog) ClaimIdle(ctx context.Context, group, member string, _ time.Duration, cursor *redislog.ClaimCursor, count int) (claimed, deleted []redislog.PendingEntry, err error) {
	return l.groupLog.ClaimIdle(ctx, group, member, released, cursor, count)
}

func (l patientLog) Release(ctx context.Context, group, member string, ids []evtid.ID, _ time.Duration) error {
	return l.groupLog.Release(ctx, group, member, ids, released)
}

// outlastMinIdle returns when the member that has id has renewed all its entries four times, which
// takes longer than MinIdle. If the member leaves an entry out, it returns only when ctx ends.
func (w *world) outlastMinIdle(ctx context.Context, id evtid.ID) error {
	for since, renewals := time.Now(), 0; renewals < 4; {
		if err := supervise.Wait(ctx, 10*time.Millisecond); err != nil {
			return err
		}
		age := time.Since(since)
		page, err := w.log.Pending(ctx, testGroup, evtid.ID{}, 100, "", 0)
		if err != nil {
			return err
		}
		own := slices.IndexFunc(page, func(e redislog.PendingEntry) bool { return e.ID == id })
		stale := func(e redislog.PendingEntry) bool {
			return e.Consumer == page[own].Consumer && age <= e.Idle && e.Idle < released
		}
		if own >= 0 && !slices.ContainsFunc(page, stale) {
			since, renewals = time.Now(), renewals+1
		}
	}
	return nil
}
