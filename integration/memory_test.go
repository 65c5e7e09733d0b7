package integration

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/admin/doctor"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/redis/memredis"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

const (
	smallMaxMemory = 4 << 20
	// recordsToOverflow records of 50 kB exceed smallMaxMemory.
	recordsToOverflow = 100
)

var fiftyKB = evtlog.F("v", strings.Repeat("x", 50_000))

// smallRuntime is a runtime whose in-process Redis has smallMaxMemory. Any reported loss fails the test.
type smallRuntime struct {
	*runtime.Runtime
	t      *testing.T
	redis  runtime.Redis
	client *redislog.Client
}

func startSmallRuntime(t *testing.T, store archive.Archive) *smallRuntime {
	t.Helper()
	logger := slog.New(slog.NewTextHandler(t.Output(), nil))
	server := memredis.New(logger)
	t.Cleanup(server.Close)
	server.SetMaxMemory(smallMaxMemory)
	r := &smallRuntime{t: t, redis: runtime.Redis{URL: redislog.InProcessURL, Dialer: server.Dial, CommandTimeout: time.Hour}}
	var err error
	r.client, err = redislog.Open(wait.Context(t), redislog.Config(r.redis))
	r.check(err)
	t.Cleanup(func() { _ = r.client.Close() })
	r.Runtime, err = runtime.Start(wait.Context(t), runtime.Config{Redis: r.redis, Archive: store, Logger: logger, Observer: func(n notice.Notice) {
		switch n.(type) {
		case notice.Lost, notice.Recovered:
			t.Errorf("unexpected notice %#v", n)
		}
	}})
	r.check(err)
	t.Cleanup(func() { stop(t, r.Runtime) })
	return r
}

func (r *smallRuntime) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *smallRuntime) open(number int, durability runtime.Durability) *runtime.Stream {
	r.t.Helper()
	s, err := r.Open(wait.Context(r.t), runtime.StreamConfig{Name: evtlog.StreamName(fmt.Sprint("shop/s", number)), Durability: durability})
	r.check(err)
	return s
}

func (r *smallRuntime) append(log runtime.Log, n int) (ids []evtlog.ID) {
	r.t.Helper()
	for range n {
		id, err := log.Append(wait.Context(r.t), fiftyKB)
		r.check(err)
		ids = append(ids, id)
	}
	return ids
}

func (r *smallRuntime) checkRecords(log evtlog.Reader, want []evtlog.ID) {
	r.t.Helper()
	got := collect(r.t, log, evtlog.Window{})
	if !slices.EqualFunc(got, want, func(r evtlog.Record, id evtlog.ID) bool { return r.ID == id }) {
		r.t.Errorf("the %d records that were read differ from the %d that were appended", len(got), len(want))
	}
}

// consume starts a consumer that calls before for each record. finish waits until the consumer has received exactly want.
func (r *smallRuntime) consume(g *runtime.Group, before func(context.Context)) (finish func(want []evtlog.ID)) {
	r.t.Helper()
	var mu sync.Mutex
	var got []evtlog.ID
	c, err := g.Consume(wait.Context(r.t), func(ctx context.Context, d evtlog.Delivery) error {
		before(ctx)
		mu.Lock()
		defer mu.Unlock()
		got = append(got, d.ID)
		return nil
	}, runtime.ConsumerConfig{MinIdle: time.Hour, Block: 50 * time.Millisecond})
	r.check(err)
	return func(want []evtlog.ID) {
		r.t.Helper()
		r.check(c.Drain(wait.Context(r.t)))
		r.check(c.Stop(wait.Context(r.t)))
		if !slices.Equal(got, want) {
			r.t.Errorf("the %d records of group %s differ from the %d that were appended", len(got), g.Name(), len(want))
		}
	}
}

func (r *smallRuntime) memory() redislog.Memory {
	r.t.Helper()
	m, err := r.client.Memory(wait.Context(r.t))
	r.check(err)
	return m
}

func TestEvictionMakesRoomWithEveryDurability(t *testing.T) {
	t.Parallel()
	for name, durability := range map[string]runtime.Durability{"commit": runtime.Commit, "batch": runtime.Batch(1000)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startSmallRuntime(t, openArchiveFile(t))
			s := r.open(0, durability)
			r.checkRecords(s, r.append(s, recordsToOverflow))
		})
	}
}

func TestEvictionMakesRoomForBatchesAndAtomicAppends(t *testing.T) {
	t.Parallel()
	r := startSmallRuntime(t, openArchiveFile(t))
	key := r.open(0, runtime.Batch(1000)).Key("ada")
	records := slices.Repeat([][]evtlog.Field{{fiftyKB}}, 10)
	var last evtlog.ID
	for range recordsToOverflow / len(records) {
		receipts, err := key.AppendBatch(wait.Context(t), records...)
		r.check(err)
		last = receipts[len(receipts)-1].ID
	}
	for range recordsToOverflow / len(records) {
		id, _, err := key.AppendAtomic(wait.Context(t), evtlog.Precondition{IfLast: &last}, records...)
		r.check(err)
		last = id
	}
	if n := len(collect(t, key, evtlog.Window{})); n != 2*recordsToOverflow {
		t.Errorf("the key has %d records, want %d", n, 2*recordsToOverflow)
	}
}

func TestEvictionReachesQuietAndClosedStreams(t *testing.T) {
	t.Parallel()
	for name, closed := range map[string]bool{"quiet": false, "closed": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startSmallRuntime(t, openArchiveFile(t))
			ids := make([][]evtlog.ID, 10)
			for i := range ids {
				s := r.open(i, runtime.Batch(1000))
				ids[i] = r.append(s.Key("ada"), recordsToOverflow/len(ids))
				r.checkRecords(s.Key("ada"), ids[i]) // builds the key index
				if closed {
					r.check(s.Close(wait.Context(t)))
				}
			}
			if closed {
				r.open(0, runtime.Batch(1000))
			}
			first := r.Streams()[0]
			want := slices.Concat(ids[0], r.append(first.Key("ada"), 1))
			r.check(first.ArchiveAndTrim(wait.Context(t)))
			r.checkRecords(first.Key("ada"), want)
		})
	}
}

// The cache is smaller than half of the limit, so the stream's monitor does not delete it.
func TestCacheOfLastIDsMakesRoomForALargeAppend(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	r := startSmallRuntime(t, openArchiveFile(t))
	cached, other := r.open(0, runtime.Commit), r.open(1, runtime.Commit)
	conn, err := r.redis.Dialer(ctx, "", "")
	r.check(err)
	defer conn.Close()
	client := &rawClient{conn: conn, r: bufio.NewReader(conn)}
	client.must(t, "HSET", redislog.LastIDsKey(cached.Name()), "ballast", strings.Repeat("x", 1_500_000))
	r.append(other, 6) // makes the runtime measure Redis

	_, err = other.AppendBatch(ctx, slices.Repeat([][]evtlog.Field{{fiftyKB}}, 38)...)
	r.check(err)
}

func TestEvictionReachesDeadLetters(t *testing.T) {
	t.Parallel()
	r := startSmallRuntime(t, openArchiveFile(t))
	const streams, each = 10, 9 // together they overflow Redis, while each dead-letter stream stays below its own limit
	for i := range streams {
		s := r.open(i, runtime.Commit)
		r.append(s, each)
		c, err := s.Group("g").Consume(wait.Context(t), func(context.Context, evtlog.Delivery) error {
			return &evtlog.DeadError{Reason: "invalid"}
		}, runtime.ConsumerConfig{MinIdle: time.Hour, Block: 10 * time.Millisecond})
		r.check(err)
		r.check(c.Drain(wait.Context(t)))
		r.check(c.Stop(wait.Context(t)))
		r.check(s.Dead().ArchiveAndTrim(wait.Context(t)))
	}
	for _, s := range r.Streams() {
		if n := len(collect(t, s.Dead(), evtlog.Window{})); n != each {
			t.Errorf("%s has %d dead letters, want %d", s.Name(), n, each)
		}
	}
}

func TestRunningAndSlowGroupsReceiveEvictedRecords(t *testing.T) {
	t.Parallel()
	r := startSmallRuntime(t, openArchiveFile(t))
	s := r.open(0, runtime.Commit)
	appended := make(chan struct{})
	finishRunning := r.consume(s.Group("running"), func(context.Context) {})
	finishSlow := r.consume(s.Group("slow"), func(ctx context.Context) {
		select {
		case <-appended:
		case <-ctx.Done():
		}
	})
	ids := r.append(s, recordsToOverflow)
	finishRunning(ids)
	close(appended)
	finishSlow(ids)
}

// Redis would be full if the catch-up stream of each group stored one chunk of archived records.
func TestInactiveGroupsDoNotBlockAppends(t *testing.T) {
	t.Parallel()
	for name, paused := range map[string]bool{"paused": true, "without a consumer": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startSmallRuntime(t, openArchiveFile(t))
			s := r.open(0, runtime.Batch(1000))
			var group *runtime.Group
			var finish func([]evtlog.ID)
			for i := range 12 {
				group = s.Group(fmt.Sprint("g", i))
				r.consume(group, func(context.Context) {})(nil) // creates the group
				if paused {
					r.check(group.Pause(wait.Context(t)))
					finish = r.consume(group, func(context.Context) {})
				}
			}
			ids := r.append(s, recordsToOverflow)
			wait.For(t, "the eviction of unread records", func() bool {
				var bytes int64
				for _, catchUp := range r.memory().CatchUp {
					bytes += catchUp.Bytes
				}
				return bytes <= smallMaxMemory/8
			})
			if paused {
				r.check(group.Resume(wait.Context(t)))
			} else {
				finish = r.consume(group, func(context.Context) {})
			}
			finish(ids)
		})
	}
}

// Each group stays within its own limit for failed records, but together those limits exceed the
// memory of Redis.
func TestFailingGroupsDoNotBlockAppends(t *testing.T) {
	t.Parallel()
	for name, ordered := range map[string]bool{"ordered": true, "unordered": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startSmallRuntime(t, openArchiveFile(t))
			s := r.open(0, runtime.Commit)
			r.append(s, 1)
			for i := range 6 {
				_, err := s.Group(fmt.Sprint("g", i)).Consume(wait.Context(t), func(context.Context, evtlog.Delivery) error {
					return errors.New("the worker is down")
				}, runtime.ConsumerConfig{Ordered: ordered, MinIdle: time.Hour, RetryMin: time.Hour, RetryMax: time.Hour})
				r.check(err)
			}
			r.append(s, recordsToOverflow)
		})
	}
}

// The consumers start on an empty stream, so they cannot know how large the records will be.
func TestSlowGroupsDoNotBlockAppendsAfterABurstOfLargeRecords(t *testing.T) {
	t.Parallel()
	r := startSmallRuntime(t, openArchiveFile(t))
	source, other := r.open(0, runtime.Commit), r.open(1, runtime.Commit)
	resume := make(chan struct{})
	var finishes []func([]evtlog.ID)
	for i := range 6 {
		finishes = append(finishes, r.consume(source.Group(fmt.Sprint("g", i)), func(ctx context.Context) {
			select {
			case <-resume:
			case <-ctx.Done():
			}
		}))
	}
	// An atomic append makes all records visible to the waiting reads together.
	_, _, err := source.AppendAtomic(wait.Context(t), evtlog.Precondition{}, slices.Repeat([][]evtlog.Field{{fiftyKB}}, 20)...)
	r.check(err)
	r.append(other, 40) // forces the eviction of the burst
	close(resume)
	var want []evtlog.ID
	for _, record := range collect(t, source, evtlog.Window{}) {
		want = append(want, record.ID)
	}
	for _, finish := range finishes {
		finish(want)
	}
}

func TestFullDiskEndsInOutOfMemoryUntilTheArchiveRecovers(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	var recovered atomic.Bool
	r := startSmallRuntime(t, hookedArchive{openArchiveFile(t), func() error {
		if recovered.Load() {
			return nil
		}
		return syscall.ENOSPC
	}})
	s := r.open(0, runtime.Batch(1000))
	receipts, err := s.AppendBatch(wait.Context(t), slices.Repeat([][]evtlog.Field{{fiftyKB}}, 25)...)
	r.check(err)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	result := make(chan error, 1)
	go func() {
		_, err := s.Append(ctx, fiftyKB)
		result <- err
	}()
	wait.For(t, "a waiting append", func() bool { return s.Admin().Stats().Waiting == 1 })
	cancel()
	if err := wait.Receive(t, "the cancelled append", result); !errors.Is(err, evtlog.ErrOverloaded) {
		t.Errorf("the cancelled append returned %v, want ErrOverloaded", err)
	}

	if _, err := s.Append(wait.Lifetime(t), fiftyKB); !errors.Is(err, evtlog.ErrOutOfMemory) {
		t.Fatalf("the append returned %v, want ErrOutOfMemory", err)
	}
	subject := doctor.Subject{Redis: r.redis, System: &operation.System{Served: r.Runtime}}
	wait.For(t, "a failed checkup", func() bool {
		_, err := doctor.Checkup{Timeout: time.Hour}.Run(wait.Context(t), subject)
		return errors.Is(err, evtlog.ErrOutOfMemory)
	})

	recovered.Store(true)
	wait.For(t, "a healthy runtime", func() bool { return r.Health().OK() })
	var ids []evtlog.ID
	for _, receipt := range receipts {
		ids = append(ids, receipt.ID)
	}
	r.checkRecords(s, append(ids, r.append(s, 1)...))
}

func TestIdempotencyKeysOfOneStreamDoNotBlockOtherAppends(t *testing.T) {
	t.Parallel()
	ctx, r := wait.Context(t), startSmallRuntime(t, archivetest.NewMemory())
	busy, err := r.Open(ctx, runtime.StreamConfig{Name: "shop/busy", Durability: runtime.Batch(10_000), IdempotencyWindow: time.Hour})
	r.check(err)
	send := func(s *runtime.Stream, request string) (duplicate bool, err error) {
		_, duplicate, err = s.AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: request}, []evtlog.Field{evtlog.F("v", "1")})
		return duplicate, err
	}
	_, err = send(busy, "first")
	r.check(err)
	var clients sync.WaitGroup
	for client := range 32 {
		clients.Go(func() {
			var err error
			for n := 0; err == nil; n++ {
				_, err = send(busy, fmt.Sprint(client, "-", n))
			}
			if !errors.Is(err, evtlog.ErrOverloaded) {
				t.Errorf("the append returned %v, want ErrOverloaded", err)
			}
		})
	}
	clients.Wait()

	if duplicate, err := send(busy, "first"); !duplicate || err != nil {
		t.Errorf("the retry returned %v, %v; want a duplicate", duplicate, err)
	}
	r.append(busy, 1)
	other := r.open(1, runtime.Commit)
	r.append(other, 1)
	_, err = send(other, "first")
	r.check(err)

	r.check(busy.Delete(ctx)) // frees the idempotency keys, as the end of their window would
	busy, err = r.Open(ctx, runtime.StreamConfig{Name: "shop/busy", Durability: runtime.Batch(10_000)})
	r.check(err)
	wait.For(t, "room for a new idempotency key", func() bool { _, err := send(busy, "later"); return err == nil })
}
