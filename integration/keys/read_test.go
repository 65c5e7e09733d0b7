package keys_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestKeyIsReadFromRedisAndTheArchive(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		s := open(t, url, runtime.StreamConfig{Archive: archivetest.NewMemory(), Retention: evtlog.Keep{Last: 400, Exact: true}, Durability: runtime.Batch(5000)})
		wantRecords(t, s.Key("a"))
		a, ab := add(t, s.Key("a"), 260), add(t, s.Key("ab"), 3)
		add(t, s, 100)
		wantRecords(t, s.Key("a"), a...)
		add(t, s, 290)
		check(t, s.ArchiveAndTrim(wait.Context(t)))
		a = append(a, add(t, s.Key("a"), 2)...)
		wantRecords(t, s.Key("a"), a...)
		wantRecords(t, s.Key("ab"), ab...)
		if got := read(t, s.Key("a"), evtlog.Window{After: a[258], Limit: 2}); !slices.Equal(got, a[259:261]) {
			t.Errorf("the window has %v", got)
		}
	})
}

func TestLargeRecordsOfAKeyComeInSeveralPages(t *testing.T) {
	t.Parallel()
	a := open(t, redistest.Start(t).URL(), runtime.StreamConfig{}).Key("a")
	var ids []evtlog.ID
	for range 7 {
		id, _, err := a.AppendAtomic(wait.Context(t), evtlog.Precondition{}, []evtlog.Field{evtlog.F("v", strings.Repeat("x", 1<<20-6))})
		check(t, err)
		ids = append(ids, id)
	}
	wantRecords(t, a, ids...)
}

func TestIndexFollowsWhatOtherProgramsDo(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	s := open(t, srv.URL(), runtime.StreamConfig{})
	a := s.Key("a")
	xadd := func(words ...string) evtlog.ID {
		id, _ := evtid.ParseEntry(srv.Do(append([]string{"XADD", name.Key()}, words...)...))
		return id
	}
	xadd("5-1", "key", "a")
	xadd("1704067200001-99999999", "key", "a")
	first, second := xadd("*", "n", "1", "key", "a"), xadd("*", "key", "a", "key", "b")
	xadd("*", "key", "a\x00b")
	xadd("*", "key", "", "key", "a")
	wantRecords(t, a, first, second)
	wantRecords(t, s.Key("b"))
	srv.Do("XDEL", name.Key(), second.Entry())
	wantRecords(t, a, first)
	srv.Do("DEL", redislog.IndexKey(name))
	wantRecords(t, a, first)
	srv.Do("DEL", name.Key())
	wantRecords(t, a, xadd("1704067200002-0", "key", "a"))
}

func TestIndexIsBuiltOnDemandAndShrinksWithTheStream(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	s := open(t, srv.URL(), runtime.StreamConfig{})
	ids := add(t, s.Key("a"), 3000)
	wantRecords(t, s, append(ids, appendAfter(t, s, ids[2999]))...)
	members := func() int { n, _ := strconv.Atoi(srv.Do("ZCARD", redislog.IndexKey(name))[1:]); return n }
	if members() != 0 {
		t.Fatal("there is an index before a key was read or guarded")
	}
	wantConflict(t, s.Key("a"), none, ids[2999])
	srv.Do("XTRIM", name.Key(), "MAXLEN", "101")
	wait.For(t, "the pruning", func() bool { return members() < 130 })
	wantRecords(t, s.Key("a"), ids[2900:]...)
	srv.Do("XTRIM", name.Key(), "MAXLEN", "0")
	wait.For(t, "the end of the index", func() bool { return members() == 0 })
}

func TestFollowerGetsOnlyItsKey(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		s := open(t, url, runtime.StreamConfig{})
		want, bursts := add(t, s.Key("a"), 2), []int{1, 1, 300, 1}
		for r, err := range s.Key("a").Follow(wait.Context(t), none) {
			if err != nil || r.ID != want[0] {
				t.Fatalf("got %v, %v, want %s", r, err, want[0])
			}
			want = want[1:]
			if len(want)+len(bursts) == 0 {
				return
			} else if len(want) == 0 {
				add(t, s.Key("b"), 3)
				want, bursts = add(t, s.Key("a"), bursts[0]), bursts[1:]
			}
		}
		t.Fatalf("%d records never came", len(want))
	})
}

func TestLastPassesAStoredGap(t *testing.T) {
	t.Parallel()
	ctx, store := wait.Context(t), archivetest.NewMemory()
	last, err := store.Append(ctx, name, none, archivetest.Keyed("a", 1, 3))
	check(t, err)
	check(t, store.Drop(ctx, name, archive.Floor{Lost: []archive.Span{{First: last.Next(), Last: archivetest.ID(9)}}}))
	s := open(t, redistest.Start(t).URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	wantError(t, s.WaitArchived(ctx, archivetest.ID(9)), evtlog.ErrNotArchived)
	wantConflict(t, s, archivetest.ID(9), last)
	appendAfter(t, s.Key("a"), last)
}

func TestEraseAndDeleteLeaveNoKeyInRedis(t *testing.T) {
	t.Parallel()
	ctx, srv := wait.Context(t), redistest.Start(t)
	store, err := history.New(archivetest.NewMemory(), history.Config{Bucket: t.TempDir()})
	check(t, err)
	s := open(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	appendAfter(t, s.Key("ada"), none)
	appendAfter(t, s.Key("bob"), none)
	_, err = s.Erase(ctx, "ada")
	if index := fmt.Sprint(srv.List("ZRANGE", redislog.IndexKey(name), "0", "-1")); err != nil || strings.Contains(index, "ada") {
		t.Fatalf("the index is %q; %v", index, err)
	}
	_, _, err = s.Key("ada").AppendAtomic(ctx, evtlog.Precondition{IfLast: &none, IdempotencyKey: "x"}, event)
	check(t, err)
	check(t, s.Delete(ctx))
	if keys := srv.List("KEYS", "emq:*"); len(keys) > 0 {
		t.Errorf("left: %v", keys)
	}
}

// The batch never fills, so the archiver would wait a second for each record unless WaitArchived
// wakes it. So many such waits would exceed the test's deadline.
func TestWaitArchivedHurriesTheArchiverOfAnotherProcess(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		ctx, store := wait.Context(t), archivetest.NewMemory()
		waiter := open(t, url, runtime.StreamConfig{Archive: store, ReadOnly: true})
		s := open(t, url, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(1000)})
		var id evtlog.ID
		for range 150 {
			id = add(t, s, 1)[0]
			check(t, waiter.WaitArchived(ctx, id))
			if w, _ := store.Watermark(ctx, name); w != id {
				t.Fatalf("the archive ends at %s, not %s", w, id)
			}
		}
		wantError(t, waiter.WaitArchived(ctx, archivetest.ID(1)), evtlog.ErrNotArchived)
	})
}
