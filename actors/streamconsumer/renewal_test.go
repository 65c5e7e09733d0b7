package streamconsumer

import (
	"context"
	"slices"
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
		log := &renewedLog{}
		cfg := Config{Name: "a"}.withDefaults()
		m := newMember(t.Context(), t.Context(), &Consumer{cfg: cfg, ports: ports{log: log, rnd: func() float64 { return 0 }}})
		m.workers.ready = unconfirmed(tids(1))
		ctx, cancel := context.WithTimeout(t.Context(), cfg.MinIdle+time.Second)
		defer cancel()
		m.renewLoop(ctx)
		equalIDs(t, "renewed", log.ids, tids(1, 1, 1))
	})
}

// renewedLog notes the entries that are renewed.
type renewedLog struct {
	groupLog
	ids []evtid.ID
}

func (l *renewedLog) Renew(_ context.Context, _, _ string, ids []evtid.ID) ([]evtid.ID, error) {
	l.ids = append(l.ids, ids...)
	return ids, nil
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
