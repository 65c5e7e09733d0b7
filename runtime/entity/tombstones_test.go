package entity_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/storage/tombstone"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

func (p *process) lastIDs(keys ...string) map[string]evtlog.ID {
	p.t.Helper()
	last := map[string]evtlog.ID{}
	for _, key := range keys {
		_, id, err := p.State(wait.Context(p.t), key)
		check(p.t, err)
		last[key] = id
	}
	return last
}

// moveToBucket makes all records leave the archive, as a side effect of an erasure.
func (p *process) moveToBucket() {
	p.t.Helper()
	p.do("scrap", deposit(1))
	p.erase("scrap")
}

func (p *process) removeKeys(last map[string]evtlog.ID) ([]string, error) {
	return runtime.Unstable{}.EntityParts(p.stream).Runtime.RemoveKeys(wait.Context(p.t), last)
}

func (p *process) wantRemoved(last map[string]evtlog.ID, want ...string) {
	p.t.Helper()
	if removed, err := p.removeKeys(last); err != nil || !slices.Equal(removed, want) {
		p.t.Fatalf("removed %q, %v; want %q", removed, err, want)
	}
}

func TestRemoveKeysSparesChangedAndRecentKeys(t *testing.T) {
	t.Parallel()
	store := withBucket(t)
	_, a, b := twoProcesses(t, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)}, config{})
	a.do("old", deposit(1))
	a.do("changed", deposit(1))
	a.moveToBucket()
	a.do("recent", deposit(1))
	last := a.lastIDs("old", "changed", "recent")
	b.do("changed", deposit(1)) // acknowledged, but only in Redis
	before, err := store.Floor(t.Context(), streamName)
	check(t, err)
	applied := a.applied.Load()

	a.wantRemoved(last, "old")
	a.wantRemoved(last)
	a.wantBalance("recent", 1)
	if after, _ := store.Floor(t.Context(), streamName); after.Dropped != before.Dropped || a.applied.Load() != applied {
		t.Error("the removal has moved newer records to the bucket, or made another entity replay")
	}
	b.wantBalance("old", 0)
	b.wantBalance("changed", 2)
}

// The command decides on the old state, and appends after the removal.
func TestACommandThatOverlapsARemovalMeetsANewKey(t *testing.T) {
	t.Parallel()
	run := func(t *testing.T, remover, writer *process) {
		writer.do("ada", deposit(5))
		remover.moveToBucket()
		last := writer.lastIDs("ada")
		result, release := writer.hold(wait.Context(t), "ada", deposit(1))
		remover.wantRemoved(last, "ada")
		release()
		check(t, wait.Receive(t, "the command", result))
		if got := remover.stateFromLog("ada"); got != (account{1, 1}) {
			t.Error(got)
		}
	}
	t.Run("two processes", func(t *testing.T) {
		_, a, b := twoProcesses(t, commitTo(withBucket(t)), config{})
		run(t, a, b)
	})
	t.Run("directory", func(t *testing.T) {
		rt, err := embedded.Start(wait.Context(t), t.TempDir(), runtime.Config{Logger: slog.New(slog.DiscardHandler)})
		check(t, err)
		t.Cleanup(func() { _ = rt.Stop(wait.Context(t)) })
		p := startEntities(t, rt, evtlogtest.Open(t, rt, runtime.StreamConfig{Name: streamName}), config{})
		run(t, p, p)
	})
}

var errCrash = errors.New("crash")

// crashingErasure fails each erasure after it has removed the records up to the ID in crashAfter.
type crashingErasure struct {
	*history.Archive
	crashAfter atomic.Pointer[evtlog.ID]
}

func (a *crashingErasure) Erase(ctx context.Context, stream evtlog.StreamName, through evtlog.ID, keys ...string) (int, error) {
	id := a.crashAfter.Load()
	if id == nil {
		return a.Archive.Erase(ctx, stream, through, keys...)
	}
	_, err := a.Archive.Erase(ctx, stream, *id, keys...)
	return 0, errors.Join(errCrash, err)
}

func TestAnInterruptedRemovalHidesItsKeyUntilAnotherProcessFinishesIt(t *testing.T) {
	t.Parallel()
	store := &crashingErasure{Archive: withBucket(t).(*history.Archive)}
	srv, a, b := twoProcesses(t, commitTo(store), config{})
	a.do("ada", deposit(5))
	first := a.lastIDs("ada")["ada"]
	a.do("ada", deposit(5))
	a.moveToBucket()
	b.do("bob", deposit(1))
	last := b.lastIDs("ada")
	command, release := b.hold(wait.Context(t), "ada", deposit(1))

	store.crashAfter.Store(&first)
	wantError(t, second(a.removeKeys(last)), errCrash)
	release() // the key's last record still exists, so only the version of the tombstones stops this append
	wantError(t, a.stateError("ada"), evtlog.ErrUnavailable)
	wantError(t, wait.Receive(t, "the command", command), evtlog.ErrUnavailable)
	b.do("bob", deposit(1))
	total := entity.NewView(a.Entities, func(total *account, _ string, e event) { total.apply(e) })
	check(t, total.Read(wait.Context(t), func(total account) {
		if total.Balance != 2 {
			t.Errorf("the view has %+v", total)
		}
	}))

	store.crashAfter.Store(nil)
	srv.Do("FLUSHALL")
	startRuntime(t, srv.URL(), commitTo(store))
	wait.For(t, "the end of the removal", func() bool { return b.stateError("ada") == nil })
	b.wantBalance("ada", 0)
	b.wantBalance("bob", 2)
}

func TestALockWithoutTombstonesErasesNothing(t *testing.T) {
	t.Parallel()
	store := withBucket(t)
	srv, a, _ := twoProcesses(t, commitTo(store), config{})
	a.do("ada", deposit(5))
	last := a.lastIDs("ada")["ada"]
	stalled, err := tombstone.Open(t.Context(), store, streamName)
	check(t, err)
	check(t, stalled.Lock(t.Context(), []string{"ada"}, last))

	startRuntime(t, srv.URL(), commitTo(store))
	wait.For(t, "the end of the lock", func() bool {
		log, err := tombstone.Open(t.Context(), store, streamName)
		return err == nil && log.IsSettled()
	})
	if stalled.Add(t.Context(), []tombstone.Tombstone{stalled.New("ada", last)}) == nil {
		t.Error("the stalled erasure has stored its tombstone")
	}
	a.wantBalance("ada", 5)
}

// stallingErasure calls meanwhile once, in an erasure that has stored its tombstones.
type stallingErasure struct {
	*history.Archive
	meanwhile atomic.Pointer[func()]
}

func (a *stallingErasure) Erase(ctx context.Context, stream evtlog.StreamName, through evtlog.ID, keys ...string) (int, error) {
	if meanwhile := a.meanwhile.Swap(nil); meanwhile != nil {
		(*meanwhile)()
	}
	return a.Archive.Erase(ctx, stream, through, keys...)
}

func TestAStalledErasureSparesTheNewRecordsOfItsKey(t *testing.T) {
	t.Parallel()
	store := &stallingErasure{Archive: withBucket(t).(*history.Archive)}
	srv, a, b := twoProcesses(t, commitTo(store), config{})
	a.do("ada", deposit(5))
	store.meanwhile.Store(new(func() {
		srv.Do("FLUSHALL") // ends the lease
		b.erase("ada")
		b.do("ada", deposit(1))
	}))

	a.erase("ada")
	if got := b.stateFromLog("ada"); got != (account{1, 1}) {
		t.Error(got)
	}
}
