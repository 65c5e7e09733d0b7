package runtime_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

const expiring evtlog.StreamName = "q/expiring"

// oldArchive returns an archive in which each of the streams has one record from 2024.
func oldArchive(t *testing.T, streams ...evtlog.StreamName) *archivetest.Memory {
	t.Helper()
	store := archivetest.NewMemory()
	for _, name := range streams {
		if _, err := store.Append(t.Context(), name, evtid.ID{}, archivetest.Records(1, 1)); err != nil {
			t.Fatal(err)
		}
	}
	return store
}

func storeSnapshot(t *testing.T, store *archivetest.Memory, id evtid.ID, json string) {
	t.Helper()
	records := []evtlog.Record{{ID: id, Fields: []evtlog.Field{evtlog.F("data", json)}}}
	if _, err := store.Append(t.Context(), expiring.Positions(), evtid.ID{}, records); err != nil {
		t.Fatal(err)
	}
}

func wantDeleted(t *testing.T, store *archivetest.Memory, want bool, streams ...evtlog.StreamName) {
	t.Helper()
	for _, name := range streams {
		if f, err := store.Floor(t.Context(), name); err != nil || f.Deleted.IsZero() == want {
			t.Errorf("%s is deleted through %q, %v, want a deletion: %t", name, f.Deleted, err, want)
		}
	}
}

func TestExpireIsRefusedWhereverTheOldRecordIs(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	wantRefusal := func(where string, store *archivetest.Memory) {
		rt, err := fixture.StartForTest(wait.Context(t), fixture.Process{
			Redis: runtime.Redis{URL: srv.URL()}, Logger: slog.New(slog.DiscardHandler),
			Streams: []runtime.StreamConfig{{Name: expiring, Archive: store, Durability: runtime.Batch(10_000), Expire: time.Hour}},
		})
		if err == nil {
			rt.Stop(wait.Context(t))
		}
		if refusal, ok := errors.AsType[*evtlog.ConfigError](err); !ok || refusal.Field != "Expire" {
			t.Errorf("with an old record of %s, Open returned %v", where, err)
		}
		srv.Do("FLUSHALL")
	}
	for _, name := range []evtlog.StreamName{expiring, expiring.Dead(), expiring.Dead().Dead()} {
		wantRefusal(string(name)+" in the archive", oldArchive(t, name))
		srv.Do("XADD", name.Key(), archivetest.ID(1).Entry(), "n", "1")
		wantRefusal(string(name)+" in Redis", oldArchive(t))
	}
}

func TestExpireThatOpenCouldNotCheckDeletesNothing(t *testing.T) {
	t.Parallel()
	store := oldArchive(t, expiring, expiring.Dead())
	rt := evtlogtest.Start(t, runtime.Config{Archive: store})
	store.SetHook(func(context.Context, archivetest.Step) error { return errors.New("the archive is down") })
	evtlogtest.Open(t, rt, runtime.StreamConfig{Name: expiring, Expire: time.Second})
	store.SetHook(nil)
	wait.For(t, "the refusal or a deletion", func() bool {
		f, _ := store.Floor(t.Context(), expiring)
		return !f.Deleted.IsZero() || slices.ContainsFunc(rt.Health().Components, func(c runtime.Component) bool {
			return errors.As(c.Err, new(*evtlog.ConfigError))
		})
	})
	wantDeleted(t, store, false, expiring, expiring.Dead())
}

func TestExpiryWaitsAfterAJumpOfTheClock(t *testing.T) {
	t.Parallel()
	for days, deleted := range map[int]bool{6: true, 8: false} {
		store := oldArchive(t, expiring, expiring.Dead())
		lastOpen := time.Now().AddDate(0, 0, -days)
		storeSnapshot(t, store, archivetest.ID(1), fmt.Sprintf(`{"expiry":{"expire_ns":%d,"clock_ms":%d}}`, time.Hour, lastOpen.UnixMilli()))
		for range 2 { // neither a restart nor an append makes the clock trustworthy
			rt := evtlogtest.Start(t, runtime.Config{Archive: store})
			s := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: expiring, Expire: time.Hour})
			_, err := s.Append(t.Context(), evtlog.F("n", "1"))
			evtlogtest.Age(t, rt, 0) // runs the expiry
			if err := errors.Join(err, rt.Stop(wait.Context(t))); err != nil {
				t.Fatal(err)
			}
			wantDeleted(t, store, deleted, expiring, expiring.Dead())
		}
	}
}

func TestSnapshotsWithFutureIDsAreDropped(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	future, _ := evtid.Make(time.Now().AddDate(1, 0, 0).UnixMilli(), 1, 0)
	storeSnapshot(t, store, future, "{}")
	s := evtlogtest.Open(t, evtlogtest.Start(t, runtime.Config{Archive: store}), runtime.StreamConfig{Name: expiring})
	if err := s.Admin().Create(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantDeleted(t, store, true, expiring.Positions())
}
