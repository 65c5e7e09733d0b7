package keys_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestGuards(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		ctx := wait.Context(t)
		s := open(t, url, runtime.StreamConfig{Archive: archivetest.NewMemory(), Retention: evtlog.Keep{Last: 1, Exact: true}})
		once := func(s *runtime.Stream) evtlog.ID {
			id, _, err := s.AppendAtomic(ctx, evtlog.Guard{IfLast: &none, IdempotencyKey: "x"}, event)
			check(t, err)
			return id
		}
		a, b := once(s.Key("a")), once(s.Key("b"))
		if again := once(s.Key("a")); again != a {
			t.Errorf("the repeat returns %s, not %s", again, a)
		}
		wantConflict(t, s.Key("a"), none, a)
		wantConflict(t, s.Key("c"), a, none)
		wantConflict(t, s, a, b)
		c := after(t, s, b)
		check(t, s.Sweep(ctx))
		wantConflict(t, s.Key("a"), none, a)
		d := after(t, s.Key("a"), a)
		wantRecords(t, s, a, b, c, d)

		last, _, err := s.Key("a").AppendAtomic(ctx, evtlog.Guard{IfLast: &d}, slices.Repeat([][]evtlog.Field{event}, 500)...)
		check(t, err)
		wantConflict(t, s.Key("a"), d, last)
		if stats := s.Stats(); stats.Appended != 504 || stats.Rejected != 0 {
			t.Errorf("%+v", stats)
		}
	})
}

func TestAnIdempotencyKeyEndsWithItsWindow(t *testing.T) {
	t.Parallel()
	onBoth(t, func(t *testing.T, url string) {
		s := open(t, url, runtime.StreamConfig{IdempotencyWindow: 20 * time.Millisecond})
		wait.For(t, "a second record", func() bool {
			_, _, err := s.AppendAtomic(wait.Context(t), evtlog.Guard{IdempotencyKey: "x"}, event)
			check(t, err)
			return s.Stats().Appended >= 2 // it may lag behind the reply, and then skip 2
		})
	})
}

func TestBadArgumentsChangeNothing(t *testing.T) {
	t.Parallel()
	ctx, s := wait.Context(t), open(t, redistest.Start(t).URL(), runtime.StreamConfig{})
	id := add(t, s, 1)[0]
	try := func(s *runtime.Stream, records ...[]evtlog.Field) error {
		_, _, err := s.AppendAtomic(ctx, evtlog.Guard{}, records...)
		return err
	}
	half := []evtlog.Field{evtlog.F("v", strings.Repeat("x", 1<<19))}
	wantError(t, try(s), evtlog.ErrBadField)
	wantError(t, try(s, event, []evtlog.Field{evtlog.F("id", "x")}), evtlog.ErrBadField)
	wantError(t, try(s.Key("a"), event, []evtlog.Field{evtlog.F("key", "b")}), evtlog.ErrBadField)
	wantError(t, try(s, half, half), evtlog.ErrTooLarge)
	wantError(t, try(s, make([][]evtlog.Field, 501)...), evtlog.ErrTooLarge)
	for _, key := range []string{"", "a\x00", strings.Repeat("k", 257)} {
		wantError(t, try(s.Key(key), event), evtlog.ErrBadField)
		_, err := s.Key(key).Last(ctx)
		wantError(t, err, evtlog.ErrBadWindow)
		for _, err := range s.Key(key).Follow(ctx, none) {
			wantError(t, err, evtlog.ErrBadWindow)
		}
	}
	_, err := s.Key("a").Group("g").Consume(ctx, func(context.Context, evtlog.Delivery) error { return nil }, runtime.ConsumerConfig{})
	for _, err := range []error{err, s.Key("a").Delete(ctx), s.Key("a").Close(ctx), s.WaitArchived(ctx, id)} {
		if !errors.As(err, new(*evtlog.ConfigError)) {
			t.Errorf("got %v", err)
		}
	}
	wantRecords(t, s, id)
}

func TestAtTheMemoryLimitKeysAreReadAndAppendsRejected(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	a := open(t, srv.URL(), runtime.StreamConfig{}).Key("a")
	ids := add(t, a, 3)
	srv.Do("CONFIG", "SET", "maxmemory", "1")
	for _, guard := range []evtlog.Guard{{IfLast: &ids[2]}, {IfLast: &ids[2]}, {IdempotencyKey: "x"}} {
		_, _, err := a.AppendAtomic(wait.Context(t), guard, event, event)
		wantError(t, err, evtlog.ErrOutOfMemory)
		wantRecords(t, a, ids...)
	}
}

func TestAnOvertakenAppendGetsNewIDsUnlessItIsStrict(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	strict, s := open(t, srv.URL(), runtime.StreamConfig{Strict: true}), open(t, srv.URL(), runtime.StreamConfig{})
	guard := evtlog.Guard{IdempotencyKey: "x"}
	add(t, strict, 1)
	add(t, s, 1)
	srv.Do("XADD", name.Key(), fmt.Sprint(time.Now().Add(time.Hour).UnixMilli()), "n", "1")
	_, _, err := strict.Key("a").AppendAtomic(wait.Context(t), guard, event, event)
	wantError(t, err, evtlog.ErrNonMonotonic)
	id, _, err := s.Key("a").AppendAtomic(wait.Context(t), guard, event, event)
	check(t, err)
	wantRecords(t, s.Key("a"), id.Prev(), id)
}

// WAIT covers only the writes of its own connection, and the repeat comes on another one.
func TestARepeatWaitsForReplicasLikeTheFirstAppend(t *testing.T) {
	t.Parallel()
	ctx, srv := wait.Context(t), redistest.Start(t)
	host, port, _ := strings.Cut(srv.Addr, ":")
	replica := redistest.Start(t, "--replicaof", host, port)
	wait.For(t, "the replica", func() bool { return strings.Contains(replica.Do("INFO", "replication"), "master_link_status:up") })
	replica.Pause()
	var s *runtime.Stream
	guard := evtlog.Guard{IdempotencyKey: "x"}
	for range 2 {
		s = open(t, srv.URL(), runtime.StreamConfig{Replicas: 1})
		id, _, err := s.AppendAtomic(ctx, guard, event)
		wantError(t, err, evtlog.ErrNotReplicated)
		wantRecords(t, s, id)
	}
	replica.Resume()
	wait.For(t, "the confirmation", func() bool { _, _, err := s.AppendAtomic(ctx, guard, event); return err == nil })
	if n := replica.Do("XLEN", name.Key()); n != ":1" {
		t.Errorf("the replica has %s records", n)
	}
}
