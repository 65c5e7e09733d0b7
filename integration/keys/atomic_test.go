package keys_test

import (
	"errors"
	"fmt"
	"iter"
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

func TestAppendAtomicEnforcesPreconditions(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		ctx := wait.Context(t)
		s := open(t, url, runtime.StreamConfig{Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000), Retention: evtlog.Keep{Last: 1, Exact: true}})
		once := func(s runtime.Log) evtlog.ID {
			id, _, err := s.AppendAtomic(ctx, evtlog.Precondition{IfLast: &none, IdempotencyKey: "x"}, event)
			check(t, err)
			return id
		}
		a, b := once(s.Key("a")), once(s.Key("b"))
		if again := once(s.Key("a")); again != a {
			t.Errorf("the retry returns %s, not %s", again, a)
		}
		wantConflict(t, s.Key("a"), none, a)
		wantConflict(t, s.Key("c"), a, none)
		wantConflict(t, s, a, b)
		c := appendAfter(t, s, b)
		check(t, s.ArchiveAndTrim(ctx))
		wantConflict(t, s.Key("a"), none, a)
		d := appendAfter(t, s.Key("a"), a)
		wantRecords(t, s, a, b, c, d)

		last, _, err := s.Key("a").AppendAtomic(ctx, evtlog.Precondition{IfLast: &d}, slices.Repeat([][]evtlog.Field{event}, 500)...)
		check(t, err)
		wantConflict(t, s.Key("a"), d, last)
		if stats := s.Admin().Stats(); stats.Appended != 504 || stats.Rejected != 0 {
			t.Errorf("%+v", stats)
		}
	})
}

func TestIdempotencyKeyEndsWithItsWindow(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		s := open(t, url, runtime.StreamConfig{IdempotencyWindow: 20 * time.Millisecond})
		wait.For(t, "a second record", func() bool {
			_, _, err := s.AppendAtomic(wait.Context(t), evtlog.Precondition{IdempotencyKey: "x"}, event)
			check(t, err)
			return s.Admin().Stats().Appended >= 2 // the counter can lag behind the reply, and then jump past 2
		})
	})
}

// wantBadKey checks that each append and each read of the key fails.
func wantBadKey(t *testing.T, key *runtime.Key) {
	t.Helper()
	ctx := wait.Context(t)
	_, errAppend := key.Append(ctx, event...)
	_, errAnnounce := key.Announce(ctx, "paid")
	_, errBatch := key.AppendBatch(ctx)
	_, _, errAtomic := key.AppendAtomic(ctx, evtlog.Precondition{}, event)
	for _, err := range []error{errAppend, errAnnounce, errBatch, errAtomic} {
		wantError(t, err, evtlog.ErrBadField)
	}
	_, errLast := key.Last(ctx)
	_, errPage := runtime.ReadPage(ctx, key, none)
	errRead, errFollow := firstError(key.Read(ctx, evtlog.Window{})), firstError(key.Follow(ctx, none))
	for _, err := range []error{errLast, errPage, errRead, errFollow, firstError(runtime.FollowPages(ctx, key, none))} {
		wantError(t, err, evtlog.ErrBadWindow)
	}
}

// firstError returns the error of the first element, or nil if the sequence is empty.
func firstError[T any](seq iter.Seq2[T, error]) error {
	for _, err := range seq {
		return err
	}
	return nil
}

func TestBadArgumentsChangeNothing(t *testing.T) {
	t.Parallel()
	ctx, s := wait.Context(t), open(t, redistest.Start(t).URL(), runtime.StreamConfig{})
	id := add(t, s, 1)[0]
	try := func(s runtime.Log, records ...[]evtlog.Field) error {
		_, _, err := s.AppendAtomic(ctx, evtlog.Precondition{}, records...)
		return err
	}
	half := []evtlog.Field{evtlog.F("v", strings.Repeat("x", 1<<19))}
	wantError(t, try(s), evtlog.ErrBadField)
	wantError(t, try(s, event, []evtlog.Field{evtlog.F("id", "x")}), evtlog.ErrBadField)
	wantError(t, try(s.Key("a"), event, []evtlog.Field{evtlog.F("key", "b")}), evtlog.ErrBadField)
	manyFields := slices.Repeat(event, evtlog.MaxFields)
	wantError(t, try(s, slices.Repeat([][]evtlog.Field{manyFields}, 100)...), evtlog.ErrTooLarge)
	wantError(t, try(s, half, half), evtlog.ErrTooLarge)
	wantError(t, try(s, make([][]evtlog.Field, 501)...), evtlog.ErrTooLarge)
	for _, key := range []string{"", "a\x00", strings.Repeat("k", 257)} {
		wantBadKey(t, s.Key(key))
	}
	if err := s.WaitArchived(ctx, id); !errors.As(err, new(*evtlog.ConfigError)) {
		t.Errorf("got %v", err)
	}
	wantRecords(t, s, id)
}

func TestAtTheMemoryLimitKeysAreReadAndAppendsRejected(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	a := open(t, srv.URL(), runtime.StreamConfig{}).Key("a")
	ids := add(t, a, 3)
	srv.Do("CONFIG", "SET", "maxmemory", "1")
	for _, precondition := range []evtlog.Precondition{{IfLast: &ids[2]}, {IfLast: &ids[2]}, {IdempotencyKey: "x"}} {
		_, _, err := a.AppendAtomic(wait.Context(t), precondition, event, event)
		wantError(t, err, evtlog.ErrOutOfMemory)
		wantRecords(t, a, ids...)
	}
}

func TestOvertakenAppendGetsNewIDsUnlessItIsStrict(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	strict, s := open(t, srv.URL(), runtime.StreamConfig{Strict: true}), open(t, srv.URL(), runtime.StreamConfig{})
	precondition := evtlog.Precondition{IdempotencyKey: "x"}
	add(t, strict, 1)
	add(t, s, 1)
	srv.Do("XADD", name.Key(), fmt.Sprint(time.Now().Add(time.Hour).UnixMilli()), "n", "1")
	_, _, err := strict.Key("a").AppendAtomic(wait.Context(t), precondition, event, event)
	wantError(t, err, evtlog.ErrNonMonotonic)
	id, _, err := s.Key("a").AppendAtomic(wait.Context(t), precondition, event, event)
	check(t, err)
	wantRecords(t, s.Key("a"), id.Prev(), id)
}
