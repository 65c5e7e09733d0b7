package keys_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// shop is a stream from which a test removes the records of the customer "ada!". The exclamation
// mark keeps a search for that key from matching a record ID.
type shop struct {
	*runtime.Stream
	t     *testing.T
	ctx   context.Context
	redis *redistest.Server
	store archive.Archive

	mu      sync.Mutex
	lost    []notice.Lost
	handled []string
}

const ada = "ada!"

func newShop(t *testing.T, stream evtlog.StreamName) *shop {
	t.Parallel()
	s := &shop{t: t, ctx: wait.Context(t), redis: redistest.Start(t), store: withBucket(t)}
	s.Stream = s.open(runtime.StreamConfig{Name: stream})
	return s
}

// open opens the stream in a new runtime, as another process would.
func (s *shop) open(cfg runtime.StreamConfig) *runtime.Stream {
	cfg.Archive = s.store
	if !cfg.ReadOnly {
		cfg.Durability = runtime.Batch(10_000)
	}
	rt, err := fixture.StartForTest(s.ctx, fixture.Process{
		Redis: runtime.Redis{URL: s.redis.URL()}, Logger: slog.New(slog.DiscardHandler),
		Streams: []runtime.StreamConfig{cfg}, Observer: s.observe,
	})
	check(s.t, err)
	s.t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	return rt.Stream(cfg.Name)
}

func (s *shop) observe(n notice.Notice) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l, ok := n.(notice.Lost); ok {
		s.lost = append(s.lost, l)
	}
}

func (s *shop) losses() []notice.Lost {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.lost)
}

// putOld writes a record for ada with an ID from 2024. It must be the stream's first record.
func (s *shop) putOld(stream evtlog.StreamName, fields ...string) evtlog.ID {
	id, err := evtid.ParseEntry("1710000000000-1")
	check(s.t, err)
	s.redis.Do(append([]string{"XADD", stream.Key(), id.Entry(), "id", id.String(), "key", ada}, fields...)...)
	return id
}

// copies returns the Redis streams and hashes that contain a record of ada.
func (s *shop) copies() []string {
	return s.redis.List("EVAL", `
		local function mentions(v)
			if type(v) ~= 'table' then return tostring(v):find(ARGV[1], 1, true) end
			for _, part in ipairs(v) do if mentions(part) then return true end end
		end
		local found = {}
		for _, key in ipairs(redis.call('SCAN', 0, 'COUNT', 10000)[2]) do
			local values = {redis.pcall('XRANGE', key, '-', '+')}
			for _, field in ipairs(redis.pcall('HKEYS', key)) do values[#values + 1] = redis.call('HGET', key, field) end
			if mentions(values) then found[#found + 1] = key end
		end
		return found`, "0", ada)
}

func (s *shop) erase() {
	s.t.Helper()
	_, err := s.Erase(s.ctx, ada)
	check(s.t, err)
	if keys := s.copies(); len(keys) > 0 {
		s.t.Fatalf("the erased record is still in %q", keys)
	}
}

// confirmExpire returns the configuration of a writer that may delete records after a day.
func (s *shop) confirmExpire() runtime.StreamConfig {
	s.t.Helper()
	cfg := runtime.StreamConfig{Name: s.Name(), Archive: s.store, Durability: runtime.Batch(10_000), Expire: 24 * time.Hour}
	check(s.t, fixture.ConfirmExpire(s.ctx, s.redis.URL(), cfg))
	return cfg
}

func (s *shop) expire() {
	s.t.Helper()
	check(s.t, errors.Join(s.ArchiveAndTrim(s.ctx), s.Dead().ArchiveAndTrim(s.ctx)))
	s.open(s.confirmExpire())
	wait.For(s.t, "the expiry of all copies", func() bool { return len(s.copies()) == 0 })
}

// removal is a way to remove the record of putOld.
type removal struct {
	remove func(*shop)
	// isLoss is true if a group that has not finished the record must report it as lost.
	isLoss bool
}

var removals = map[string]removal{"erasure": {remove: (*shop).erase}, "expiry": {remove: (*shop).expire, isLoss: true}}

func (s *shop) wantReport(r removal, id evtlog.ID) {
	s.t.Helper()
	if r.isLoss {
		wait.For(s.t, "the report of the loss", func() bool {
			return slices.ContainsFunc(s.losses(), func(l notice.Lost) bool { return l.Group == "g" && l.After.Less(id) && !l.To.Less(id) })
		})
	} else if lost := s.losses(); len(lost) > 0 {
		s.t.Errorf("reported as lost: %+v", lost)
	}
}

// consume starts a consumer of the group "g" that stores the key of each delivery in handled.
func (s *shop) consume(stream *runtime.Stream, ordered bool, handle func(key string) error) *runtime.Consumer {
	c, err := stream.Group("g").Consume(s.ctx, func(_ context.Context, d evtlog.Delivery) error {
		s.mu.Lock()
		s.handled = append(s.handled, d.Key())
		s.mu.Unlock()
		return handle(d.Key())
	}, runtime.ConsumerConfig{Ordered: ordered, MinIdle: time.Hour, Block: 20 * time.Millisecond})
	check(s.t, err)
	return c
}

func succeed(string) error { return nil }

func reject(string) error { return evtlog.Dead("rejected") }

func (s *shop) wantHandled(c *runtime.Consumer, keys ...string) {
	s.t.Helper()
	check(s.t, c.Drain(s.ctx))
	check(s.t, c.Stop(s.ctx))
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(s.handled, keys) {
		s.t.Errorf("the handler received %q, want %q", s.handled, keys)
	}
	s.handled = nil
}

func TestRemovalReachesTheCatchUpStreamOfAPausedGroup(t *testing.T) {
	t.Parallel()
	for title, r := range removals {
		t.Run(title, func(t *testing.T) {
			s := newShop(t, name)
			c := s.consume(s.Stream, false, succeed)
			check(t, s.Group("g").Pause(s.ctx))
			id := s.putOld(name)
			put(t, s.Stream, "bob")
			const withoutKey = 1200 // more than one page of a search
			add(t, s.Stream, withoutKey)
			check(t, s.ArchiveAndTrim(s.ctx))
			_, err := s.Trim(s.ctx, evtlog.KeepLast(1))
			check(t, err)
			wait.For(t, "the catch-up stream", func() bool { return slices.Contains(s.copies(), name.CatchUpStream("g")) })

			r.remove(s)
			check(t, s.Group("g").Resume(s.ctx))
			s.wantHandled(c, append([]string{"bob"}, make([]string, withoutKey)...)...)
			s.wantReport(r, id)
		})
	}
}

func TestRemovalReachesARecordThatWaitsForRedelivery(t *testing.T) {
	t.Parallel()
	for title, r := range removals {
		for _, ordered := range []bool{false, true} {
			t.Run(fmt.Sprint(title, " ordered=", ordered), func(t *testing.T) {
				s := newShop(t, name)
				id := s.putOld(name)
				failure := make(chan error, 1)
				failure <- evtlog.RetryAfter(time.Hour, errors.New("cannot reach "+ada))
				close(failure)
				c := s.consume(s.Stream, ordered, func(string) error { return <-failure })
				wait.For(t, "the failure", func() bool { return c.Stats().Waiting == 1 })

				r.remove(s)
				put(t, s.Stream, ada) // the removed record must not block its key
				s.wantHandled(c, ada, ada)
				s.wantReport(r, id)
			})
		}
	}
}

func TestErasureReachesTheRecordsThatAConsumerHasFetched(t *testing.T) {
	t.Parallel()
	for _, ordered := range []bool{false, true} {
		t.Run(fmt.Sprint("ordered=", ordered), func(t *testing.T) {
			s := newShop(t, name)
			for _, key := range []string{"bob", ada, "cy"} {
				put(t, s.Stream, key)
			}
			blocked, unblock := context.WithCancel(s.ctx)
			defer unblock()
			c := s.consume(s.Stream, ordered, func(string) error {
				<-blocked.Done()
				return nil
			})
			wait.For(t, "the fetch", func() bool { return c.Stats().Queued == 2 })

			s.erase()
			unblock()
			s.wantHandled(c, "bob", "cy")
		})
	}
}

func TestErasureReachesAFetchedRecordThatAnotherClientHasTrimmed(t *testing.T) {
	s := newShop(t, name)
	for _, key := range []string{"bob", ada, "cy"} {
		put(t, s.Stream, key)
	}
	check(t, s.ArchiveAndTrim(s.ctx))
	blocked, unblock := context.WithCancel(s.ctx)
	defer unblock()
	c := s.consume(s.Stream, true, func(string) error {
		<-blocked.Done()
		return nil
	})
	wait.For(t, "the fetch", func() bool { return c.Stats().Queued == 2 })

	s.redis.Do("XTRIM", name.Key(), "MAXLEN", "0")
	s.erase()
	unblock()
	s.wantHandled(c, "bob", "cy")
}

func TestErasedRecordDoesNotBecomeADeadLetter(t *testing.T) {
	s := newShop(t, name)
	put(t, s.Stream, ada)
	blocked, unblock := context.WithCancel(s.ctx)
	defer unblock()
	c := s.consume(s.open(runtime.StreamConfig{Name: name, ReadOnly: true}), false, func(key string) error {
		<-blocked.Done()
		return reject(key)
	})
	wait.For(t, "the handler", func() bool { return c.Stats().Delivered == 1 })

	s.erase()
	unblock()
	s.wantHandled(c, ada)
	if keys := s.copies(); len(keys) > 0 {
		t.Errorf("the erased record is back in %q", keys)
	}
}

func TestRetriedDeadLetterExpiresWithTheDeadLetter(t *testing.T) {
	s := newShop(t, name)
	id := s.putOld(name)
	s.wantHandled(s.consume(s.Stream, false, succeed), ada)
	s.putOld(name.Dead(), "dead_reason", "rejected", "dead_group", "g", "dead_origin", id.String())
	_, err := s.Group("g").RetryAll(s.ctx)
	check(t, err)

	s.expire()
	s.wantHandled(s.consume(s.Stream, false, succeed))
	s.wantReport(removals["expiry"], id)
}

func TestErasureReachesTheCatchUpStreamOfADestroyedGroup(t *testing.T) {
	s := newShop(t, name)
	s.putOld(name)
	s.redis.Do("XGROUP", "CREATE", name.CatchUpStream("g"), "g", "0", "MKSTREAM")
	s.redis.Do("XADD", name.CatchUpStream("g"), "1710000000000-1", "key", ada)
	s.redis.Do("XADD", name.CatchUpStream("g"), "1710000000000-2", "id", "gone") // marks a record whose body was deleted
	s.erase()
}

func TestNestedDeadLettersAreArchived(t *testing.T) {
	s := newShop(t, name)
	put(t, s.Stream, ada)
	s.wantHandled(s.consume(s.Stream, false, reject), ada)
	s.wantHandled(s.consume(s.Dead(), false, reject), ada)
	check(t, s.Close(s.ctx))

	s.redis.Do("FLUSHALL")
	nested := s.open(runtime.StreamConfig{Name: name}).Dead().Dead()
	if printed(t, nested.Read(s.ctx, evtlog.Window{}), nil) == "" {
		t.Error("the nested dead letter was lost with the data of Redis")
	}
}

func TestRemovalReachesNestedDeadLetters(t *testing.T) {
	t.Parallel()
	// nest dead-letters a record three times, and returns the deepest dead-letter stream.
	nest := func(s *shop) *runtime.Stream {
		put(s.t, s.Stream, ada)
		stream := s.Stream
		for range 3 {
			s.wantHandled(s.consume(stream, false, reject), ada)
			stream = stream.Dead()
		}
		return stream
	}
	t.Run("erasure", func(t *testing.T) {
		s := newShop(t, name)
		deepest := nest(s)
		s.erase()
		if left := printed(t, deepest.Read(s.ctx, evtlog.Window{}), nil) + printed(t, s.Dead().Admin().DeadLetters(s.ctx), nil); left != "" {
			t.Errorf("reads return %s", left)
		}
	})
	t.Run("deletion", func(t *testing.T) {
		s := newShop(t, name)
		nest(s)
		check(t, s.Delete(s.ctx))
		if keys := s.copies(); len(keys) > 0 {
			t.Errorf("the record is still in %q", keys)
		}
	})
	t.Run("expiry", func(t *testing.T) {
		s := newShop(t, name)
		s.putOld(name.Dead().Dead())
		s.putOld(name.Dead().Dead().Dead())
		s.expire()
	})
	t.Run("expiry after Redis has lost its data", func(t *testing.T) {
		s := newShop(t, name)
		nested := name.Dead().Dead()
		id, err := evtid.ParseEntry("1710000000000-1")
		check(t, err)
		_, err = s.store.Append(s.ctx, nested, none, []evtlog.Record{{ID: id, Fields: []evtlog.Field{evtlog.F("key", ada)}}})
		check(t, err)

		s.expire()
		wait.For(t, "the expiry of the archived dead letter", func() bool {
			floor, err := s.store.Floor(s.ctx, nested)
			check(t, err)
			return !floor.Deleted.Less(id)
		})
	})
	t.Run("a name that the archive would reject", func(t *testing.T) {
		s := newShop(t, evtlog.StreamName("q/"+strings.Repeat("s", 128)))
		handler := func(context.Context, evtlog.Delivery) error { return nil }
		if _, err := s.Dead().Group("g").Consume(s.ctx, handler, runtime.ConsumerConfig{}); err == nil {
			t.Error("a consumer has started whose dead letters could not be erased")
		}
		s.erase()
	})
}

func TestRemovalDoesNotWaitForTheGroupOfAnotherProgram(t *testing.T) {
	t.Parallel()
	for title, r := range removals {
		for _, stream := range []evtlog.StreamName{name, "adopted"} {
			t.Run(fmt.Sprint(title, " in ", stream), func(t *testing.T) {
				s := newShop(t, stream)
				id := s.putOld(stream)
				put(t, s.Stream, "bob")
				s.redis.Do("XGROUP", "CREATE", stream.Key(), "g", "0")
				s.redis.Do("XREADGROUP", "GROUP", "g", "worker", "COUNT", "1", "STREAMS", stream.Key(), ">")

				r.remove(s)
				s.wantHandled(s.consume(s.Stream, false, succeed), "bob")
				s.wantReport(r, id)
			})
		}
	}
}

// The erased records are the oldest entry and the entry at the watermark, whose absence normally indicates a loss.
func TestErasureLeavesOtherRecordsForTheGroupOfAnotherProgram(t *testing.T) {
	s := newShop(t, "adopted")
	c := s.consume(s.Stream, false, succeed)
	check(t, s.Group("g").Pause(s.ctx))
	s.redis.Do("XGROUP", "CREATE", "adopted", "foreign", "0")
	for _, key := range []string{ada, "bob", ada, "cy", ada} {
		s.redis.Do("XADD", "adopted", "*", "key", key)
	}

	s.erase()
	put(t, s.Stream, "dan")
	check(t, s.ArchiveAndTrim(s.ctx))
	want := []string{"bob", "cy", "dan"}
	foreign := s.redis.List("EVAL", `
		local keys = {}
		for i, e in ipairs(redis.call('XREADGROUP', 'GROUP', 'foreign', 'worker', 'STREAMS', KEYS[1], '>')[1][2]) do
			for j = 1, #e[2], 2 do if e[2][j] == 'key' then keys[i] = e[2][j + 1] end end
		end
		return keys`, "1", "adopted")
	var read []string
	for r, err := range s.Read(s.ctx, evtlog.Window{}) {
		check(t, err)
		read = append(read, r.Key())
	}
	if !slices.Equal(foreign, want) || !slices.Equal(read, want) {
		t.Errorf("the other program received %q, and a read returned %q; want %q", foreign, read, want)
	}
	check(t, s.Group("g").Resume(s.ctx))
	s.wantHandled(c, want...)
	s.wantReport(removals["erasure"], none)
}

func TestErasureNamesAnEntryThatCannotBeArchived(t *testing.T) {
	t.Parallel()
	for title, entry := range map[string]struct{ id, data string }{
		"large sequence number": {id: "1710000000000-5000000"},
		"before 2024":           {id: "5-1"},
		"too large":             {id: "1710000000000-1", data: strings.Repeat("x", evtlog.MaxRecordBytes)},
	} {
		t.Run(title, func(t *testing.T) {
			s := newShop(t, "adopted")
			s.redis.Do("XADD", "adopted", entry.id, "key", ada, "data", entry.data)
			for records := range 2 {
				if records > 0 {
					put(t, s.Stream, ada)
				}
				n, err := s.Erase(s.ctx, ada)
				if n != records || !strings.Contains(fmt.Sprint(err), "XDEL adopted "+entry.id) {
					t.Fatalf("Erase = %d, %v; want %d and an error that names the entry", n, err, records)
				}
			}
			s.redis.Do("XDEL", "adopted", entry.id)
			s.erase()
		})
	}
}

func TestRecordsThatExpiredDuringAStopAreNotDelivered(t *testing.T) {
	s := newShop(t, name)
	check(t, s.consume(s.Stream, false, succeed).Stop(s.ctx))
	id := s.putOld(name)
	put(t, s.Stream, "bob")
	check(t, s.ArchiveAndTrim(s.ctx))
	check(t, s.Close(s.ctx))
	cfg := s.confirmExpire()
	s.redis.Do("FLUSHALL") // the in-process Redis is empty at every start

	reopened := s.open(cfg)
	floor, err := s.store.Floor(s.ctx, name)
	check(t, err)
	if floor.Deleted.Less(id) {
		t.Error("the expired record is still readable after Open")
	}
	s.wantHandled(s.consume(reopened, false, succeed), "bob")
	s.wantReport(removals["expiry"], id)
}
