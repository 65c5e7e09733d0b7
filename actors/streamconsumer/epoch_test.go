package streamconsumer

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// manualArchiving lets a test play the recovery and the archiver of a stream with Commit durability.
type manualArchiving struct {
	*world
	requests atomic.Int64
}

func newCommittedWorld(t *testing.T) *manualArchiving {
	t.Helper()
	a := &manualArchiving{world: newWorld(t)}
	a.log = a.client.ArchivedLog(a.stream)
	a.recoverTo(evtid.ID{}, func() {})
	return a
}

func (a *manualArchiving) option(c *Config, _ *ports) { c.Archiving = a }

func (a *manualArchiving) AwaitRecovery(ctx context.Context) (redislog.State, error) {
	for {
		state, err := a.log.Epoch().State(ctx)
		if err != nil {
			return state, err
		}
		if state.Ready() {
			return state, nil
		}
	}
}

func (*manualArchiving) Visibility(context.Context, redislog.State) (Visibility, error) {
	return ArchivedRecords, nil
}

func (a *manualArchiving) Request(context.Context) error {
	a.requests.Add(1)
	return nil
}

// recoverTo begins a new epoch, calls rollBack, and makes the stream ready with the given watermark.
func (a *manualArchiving) recoverTo(watermark evtid.ID, rollBack func()) {
	ctx := a.t.Context()
	state, readErr := a.log.Epoch().State(ctx)
	state, beginErr := a.log.Epoch().Begin(ctx, state, redislog.Checking)
	rollBack()
	finishErr := a.log.Epoch().FinishRecovery(ctx, state, watermark, redislog.Settings{Archive: "a", Commit: true})
	if err := errors.Join(readErr, beginErr, finishErr); err != nil {
		a.t.Error(err)
	}
}

// The watermark of the new epoch passes a held record that the recovery has undone.
func TestHeldRecordsAreReadAgainInANewEpoch(t *testing.T) {
	t.Parallel()
	for _, isOrdered := range []bool{false, true} {
		t.Run(fmt.Sprint("ordered=", isOrdered), func(t *testing.T) {
			t.Parallel()
			w := newCommittedWorld(t)
			ids := w.appendKeys(4, 1)
			var j journal
			m := w.start("", j.handle, w.option, with(func(c *Config) { c.Ordered = isOrdered }))
			wait.For(t, "the request to archive", func() bool { return w.requests.Load() > 0 })
			w.recoverTo(ids[3], func() {
				w.server.Do("XACK", w.stream.Key(), testGroup, ids[1].Entry())
				w.server.Do("XDEL", w.stream.Key(), ids[1].Entry())
			})
			w.settle()
			equalIDs(t, "handled", j.ids(), []evtid.ID{ids[0], ids[2], ids[3]})
			if s := m.Stats(); s.Redelivered+s.Reconnects > 0 {
				t.Errorf("got %+v, want only first attempts and no reported failure", s)
			}
		})
	}
}

func TestClaimedRecordWaitsForTheWatermark(t *testing.T) {
	t.Parallel()
	w := newCommittedWorld(t)
	ids := w.append(2)
	w.recoverTo(ids[0], func() {})
	w.abandon("gone", 2)
	if err := w.log.Group(testGroup).Release(t.Context(), "gone", ids, never); err != nil {
		t.Fatal(err)
	}
	var j journal
	w.start("a", j.handle, w.option)
	wait.For(t, "the request to archive", func() bool { return w.requests.Load() > 0 && j.len() > 0 })
	equalIDs(t, "handled", j.ids(), ids[:1])
	state, err := w.log.Epoch().State(t.Context())
	if err := errors.Join(err, w.log.PublishWatermark(t.Context(), state, ids[1])); err != nil {
		t.Fatal(err)
	}
	w.settle()
	equalIDs(t, "handled", j.ids(), ids)
}

func TestRecordStaysPendingIfRedisLosesItsDeadLetter(t *testing.T) {
	t.Parallel()
	w := newCommittedWorld(t)
	id := w.append(1)[0]
	w.recoverTo(id, func() {})
	reject := func(context.Context, evtlog.Delivery) error { return evtlog.Dead("invalid") }
	lost := false
	w.start("a", reject, w.option, func(_ *Config, p *ports) {
		p.dead = func(ctx context.Context, fields ...evtlog.Field) (evtid.ID, error) {
			letter, err := w.dead(ctx, fields...)
			if !lost {
				lost = true
				w.recoverTo(id, func() { w.server.Do("DEL", w.stream.Dead().Key()) })
			}
			return letter, err
		}
	})
	w.settle()
	if letters := w.records(w.deadLog()); len(letters) != 1 {
		t.Errorf("got the dead letters %v, want one", letters)
	}
}
