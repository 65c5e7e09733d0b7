package keys_test

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

var keepOne = evtlog.Keep{Last: 1, Exact: true}

// trimAfterIfLast trims all current records. It first appends with IfLast, which brings the cache of
// last IDs up to date.
func trimAfterIfLast(t *testing.T, s *runtime.Stream) {
	t.Helper()
	other := s.Key("other")
	appendAfter(t, other, add(t, other, 1)[0])
	check(t, s.ArchiveAndTrim(wait.Context(t)))
}

func TestIfLastOnATrimmedKeyDoesNotReadTheArchive(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		var reads atomic.Int64
		store := &slowByKey{Archive: archivetest.NewMemory(), during: func(archive.Range) { reads.Add(1) }}
		s := open(t, url, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000), Retention: keepOne})
		ada, bob := s.Key("ada"), s.Key("bob")
		conditional := appendAfter(t, ada, none)
		plain := add(t, bob, 1)[0]
		trimAfterIfLast(t, s)
		reads.Store(0)
		appendAfter(t, ada, conditional)
		appendAfter(t, bob, plain)
		if n := reads.Load(); n != 0 {
			t.Errorf("the appends read the archive %d times", n)
		}
	})
}

func TestCachedLastIDDoesNotHideANewerRecord(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	s := open(t, srv.URL(), runtime.StreamConfig{Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000), Retention: keepOne})
	for what, meanwhile := range map[string]func(){
		"in Redis":            func() {},
		"indexed and trimmed": func() { trimAfterIfLast(t, s) },
		"trimmed before it was indexed": func() {
			add(t, s, 1)
			check(t, s.ArchiveAndTrim(wait.Context(t)))
		},
		"indexed by a read": func() { read(t, s.Key("other"), evtlog.Window{Reverse: true}) },
		"indexed twice": func() {
			appendAfter(t, s.Key("new"), none)
			srv.Do("DEL", redislog.IndexKey(name))
			trimAfterIfLast(t, s)
		},
	} {
		t.Log(what)
		key := s.Key(what)
		old := appendAfter(t, key, appendAfter(t, key, none))
		newer := add(t, key, 1)[0]
		meanwhile()
		wantConflict(t, key, old, newer)
	}
}

func TestCachedLastIDIsForgottenByAnErasure(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	s := open(t, srv.URL(), runtime.StreamConfig{Archive: withBucket(t), Durability: runtime.Batch(10_000), Retention: keepOne})
	erased := appendAfter(t, s.Key("ada"), none)
	trimAfterIfLast(t, s)
	snapshot := withSnapshot(srv)
	snapshot.keep()
	_, err := s.Erase(wait.Context(t), "ada")
	check(t, err)
	wantConflict(t, s.Key("ada"), erased, none)

	snapshot.lose() // brings back the cache from before the erasure
	reconnect(t, s)
	wantConflict(t, s.Key("ada"), erased, none)
}

func TestCachedLastIDIsForgottenWhenItExpires(t *testing.T) {
	s := newShop(t, name)
	expired := s.putOld(name)
	appendAfter(t, s.Key("bob"), none)
	s.redis.Do("HSET", redislog.LastIDsKey(name), ada, "1710000000000-0000001") // an append cannot have such an old ID
	s.expire()
	wait.For(t, "the expiry in the archive", func() bool {
		floor, err := s.store.Floor(s.ctx, name)
		return err == nil && !floor.Deleted.Less(expired)
	})
	wantConflict(t, s.Key(ada), expired, none)
}

func TestCachedLastIDDoesNotCountIfAnotherClientTrimmedIt(t *testing.T) {
	t.Parallel()
	ctx, srv, store := wait.Context(t), redistest.Start(t), archivetest.NewMemory()
	archiving := runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000), Retention: keepOne}
	initialise(t, srv.URL(), store)
	srv.Do("SET", redislog.LeaseKey(name, "archive"), "nobody")
	s := open(t, srv.URL(), archiving)
	lost := appendAfter(t, s.Key("ada"), none)
	appendAfter(t, s.Key("bob"), none)
	srv.Do("XTRIM", name.Key(), "MAXLEN", "1")
	wantConflict(t, s.Key("ada"), lost, none)

	srv.Do("DEL", redislog.LeaseKey(name, "archive"))
	check(t, s.ArchiveAndTrim(ctx))
	trimAfterIfLast(t, s)
	wantConflict(t, s.Key("ada"), lost, none)
}

func TestCacheOfLastIDsIsBounded(t *testing.T) {
	t.Parallel()
	srv, cache := redistest.Start(t), redislog.LastIDsKey(name)
	s := open(t, srv.URL(), runtime.StreamConfig{Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000)})
	appendAfter(t, s.Key("ada"), none)
	if ttl, _ := strconv.Atoi(srv.Do("PTTL", cache)[1:]); ttl <= 0 {
		t.Errorf("the cache has a TTL of %d ms", ttl)
	}
	for part := range 100 { // a single script would block Redis for long enough to look like an outage
		srv.Do("EVAL", "for i = 1, 2000 do redis.call('HSET', KEYS[1], ARGV[1] .. ' ' .. i, '') end return 0", "1", cache, strconv.Itoa(part))
	}
	appendAfter(t, s.Key("bob"), none)
	if size := srv.Do("HLEN", cache); size != ":0" {
		t.Errorf("HLEN replied %s", size)
	}
}

func TestCacheOfLastIDsIsEvictedWhenMemoryIsShort(t *testing.T) {
	t.Parallel()
	redistest.Needs(t, redistest.MemoryLimit)
	srv, cache := redistest.Start(t), redislog.LastIDsKey(name)
	s := open(t, srv.URL(), runtime.StreamConfig{Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000)})
	srv.Do("CONFIG", "SET", "maxmemory", "32mb")
	appendAfter(t, s.Key("ada"), none)
	if srv.Do("PERSIST", cache) != ":1" { // the cache must not disappear by expiring
		t.Fatal("the append created no cache")
	}
	srv.Do("SETRANGE", "ballast", "17000000", "x")
	add(t, s, 1)
	wait.For(t, "the eviction", func() bool { return srv.Do("EXISTS", cache) == ":0" })
}

func TestAppendsToOtherKeysDoNotStarveIfLast(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	ctx, stop := context.WithCancel(wait.Context(t))
	store := &slowByKey{Archive: archivetest.NewMemory(), during: func(archive.Range) { _ = supervise.Wait(ctx, 1500*time.Millisecond) }}
	srv := redistest.Start(t)
	s := open(t, srv.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(100)})
	last := put(t, s, "ada")
	add(t, s, 1000)
	check(t, s.ArchiveAndTrim(ctx))

	var traffic sync.WaitGroup
	defer traffic.Wait()
	defer stop()
	traffic.Go(func() { // 2,000 records a second
		for supervise.Wait(ctx, 50*time.Millisecond) == nil {
			add(t, s.Key("bob"), 100)
		}
	})
	id := appendAfter(t, s.Key("ada"), last).Entry()
	wait.For(t, "trims to resume", func() bool {
		return srv.Do("EVAL", "return #redis.call('XRANGE', KEYS[1], '-', ARGV[1])", "1", name.Key(), id) == ":0"
	})
}

func TestNewEntitySearchesTheArchiveOnceAndMissesNoRecord(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	var reads atomic.Int64
	store := &slowByKey{Archive: archivetest.NewMemory(), during: func(archive.Range) { reads.Add(1) }}
	s := open(t, redistest.Start(t).URL(), runtime.StreamConfig{Archive: store, Retention: keepOne, Durability: runtime.Commit})
	counters, err := entity.Start(ctx, s, entity.Config[int, int]{Apply: func(n *int, _ int) { *n++ }})
	check(t, err)
	increment := func(int) ([]int, error) { return []int{1}, nil }
	add(t, s, 1)

	_, err = counters.Do(ctx, "ada", increment)
	check(t, err)
	if n := reads.Load(); n != 1 {
		t.Errorf("the first command read the archive %d times", n)
	}

	_, _, err = counters.State(ctx, "nobody")
	check(t, err)
	if n := reads.Load(); n != 2 {
		t.Errorf("the first State read the archive %d times", n-1)
	}

	for key, events := range map[string][]int{"appends": {1}, "appends nothing": nil} {
		result, err := counters.Do(ctx, key, func(n int) ([]int, error) {
			if n > 0 {
				return events, nil
			}
			// The key receives a record after the entity has found none.
			_, err := s.Key(key).Append(runtime.ForceAppend(ctx), evtlog.F(evtlog.DataField, "1"))
			trimAfterIfLast(t, s)
			return events, err
		})
		check(t, err)
		if n := result.State(); n != 1+len(events) {
			t.Errorf("after a command that %s, the state contains %d events", key, n)
		}
	}
}
