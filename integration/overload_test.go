package integration

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/memredis"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

var halfMB = evtlog.F("v", strings.Repeat("x", 500_000))

// overloaded is a runtime whose appends are blocked by backpressure. A simulated archiver in
// another process makes progress, but never reaches this runtime's records.
type overloaded struct {
	srv    *redistest.Server
	rt     *runtime.Runtime
	stream *runtime.Stream
	// endArchiver stops the simulated archiver and releases its lease.
	endArchiver func()
}

// overloadRecords is the number of halfMB records that causes backpressure with a maxmemory of 60
// MB.
const overloadRecords = 32

func startOverloaded(t *testing.T, hasArchive bool) overloaded {
	t.Helper()
	o := overloaded{srv: redistest.Start(t, "--maxmemory", "60mb")}
	store, cfg := archivetest.NewMemory(), runtime.StreamConfig{Name: streamName}
	if hasArchive {
		cfg.Archive, cfg.Durability = store, runtime.Batch(10_000)
	}
	o.endArchiver = archiveOldRecords(t, o.srv, store)
	o.rt, o.stream = startWithStream(t, o.srv, cfg)
	t.Cleanup(o.endArchiver) // before the runtime stops
	for n := 1; n <= overloadRecords; n++ {
		if n == overloadRecords/2+2 { // let the runtime learn the memory limit before appending more
			wait.For(t, "the limit to be read", func() bool { return strings.Contains(o.srv.Do("INFO", "commandstats"), "cmdstat_publish") })
		}
		if n == overloadRecords {
			awaitDegraded(t, o.rt, "archiving is behind")
		}
		if _, err := o.stream.Append(wait.Context(t), halfMB); err != nil {
			t.Fatal(err)
		}
	}
	wait.For(t, "the last append to be counted", func() bool { return o.stream.Admin().Stats().Appended == overloadRecords })
	return o
}

// archiveOldRecords simulates an archiver that is far behind. It holds the lease and archives one
// very old record every 50 ms until end is called. Like a real archiver, it waits during a recovery,
// because each change of the published watermark would make the recovery start again.
func archiveOldRecords(t *testing.T, srv *redistest.Server, store archive.Archive) (end func()) {
	var ended atomic.Bool
	var working sync.WaitGroup
	w := evtid.ID{}
	archiveOne := func() {
		id := evtid.Later(w.Next(), evtid.AtOrBelow(uint64(evtid.EpochMillis)+1, 0))
		if _, err := store.Append(context.Background(), streamName, w, []evtlog.Record{{ID: id, Fields: []evtlog.Field{evtlog.F("k", "v")}}}); err != nil {
			t.Error(err)
		}
		w = id
		srv.Do("SET", streamName.Archived(), w.String())
	}
	srv.Do("SET", redislog.LeaseKey(streamName, "archive"), "another process")
	archiveOne()
	working.Go(func() {
		for !ended.Load() {
			if !isRecovering(srv) {
				archiveOne()
			}
			wait.Pace(50 * time.Millisecond)
		}
	})
	end = sync.OnceFunc(func() {
		ended.Store(true)
		working.Wait()
		srv.Do("DEL", redislog.LeaseKey(streamName, "archive"))
	})
	t.Cleanup(end)
	return end
}

func isRecovering(srv *redistest.Server) bool {
	phase := redislog.Phase(srv.Do("HGET", redislog.EpochKey(streamName), "phase"))
	return phase == redislog.Checking || phase == redislog.Diverged
}

// begin starts an append in the background, and returns once the append is queued.
func (o overloaded) begin(ctx context.Context, t *testing.T, call func(context.Context) error) <-chan error {
	t.Helper()
	result := make(chan error, 1)
	go func() { result <- call(ctx) }()
	wait.For(t, "the append to wait", func() bool { return o.stream.Admin().Stats().Queued > 0 || len(result) > 0 })
	if len(result) > 0 {
		t.Fatalf("the append has not waited: %v", <-result)
	}
	return result
}

func (o overloaded) appendOne(ctx context.Context) error {
	_, err := o.stream.Append(ctx, evtlog.F("k", "v"))
	return err
}

func TestEveryAppendWaitsForTheArchiver(t *testing.T) {
	t.Parallel()
	o := startOverloaded(t, true)
	counters, err := entity.Start(wait.Context(t), o.stream, entity.Config[int, int]{Apply: func(sum *int, n int) { *sum += n }})
	if err != nil {
		t.Fatal(err)
	}
	record := []evtlog.Field{evtlog.F("k", "v")}
	for name, call := range map[string]func(context.Context) error{
		"Append": o.appendOne,
		"AppendBatch": func(ctx context.Context) error {
			_, err := o.stream.AppendBatch(ctx, record, record)
			return err
		},
		"Announce": func(ctx context.Context) error {
			_, err := o.stream.Announce(ctx, "happened")
			return err
		},
		"AppendAtomic": func(ctx context.Context) error {
			_, _, err := o.stream.Key("a").AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: "once"}, record)
			return err
		},
		"an entity": func(ctx context.Context) error {
			_, err := counters.Do(ctx, "b", func(int) ([]int, error) { return []int{1}, nil })
			return err
		},
	} {
		ctx, cancel := context.WithCancel(t.Context())
		result := o.begin(runtime.ForceAppend(ctx), t, call)
		cancel()
		err := wait.Receive(t, name, result)
		if !errors.Is(err, evtlog.ErrOverloaded) || !strings.Contains(err.Error(), "archiving is behind") {
			t.Errorf("%s: %v", name, err)
		}
	}

	result := o.begin(runtime.ForceAppend(t.Context()), t, o.appendOne)
	o.endArchiver()
	if err := wait.Receive(t, "the append", result); err != nil {
		t.Errorf("after this process has taken over: %v", err)
	}
	wait.For(t, "health to recover", func() bool { return o.rt.Health().OK() })
	if n := lengthOf(o.srv, streamName.Key()); n != overloadRecords+1 {
		t.Errorf("%d records, want %d", n, overloadRecords+1)
	}
}

func TestStopSendsTheAppendsThatWaitForTheArchiver(t *testing.T) {
	t.Parallel()
	o := startOverloaded(t, false)
	result := o.begin(t.Context(), t, o.appendOne)
	stop(t, o.rt)
	if err := wait.Receive(t, "the append", result); err != nil {
		t.Error(err)
	}
}

func TestLongAppendsContinueOnceTheArchiverHasEnded(t *testing.T) {
	long.Test(t)
	t.Parallel()
	o := startOverloaded(t, false)
	result := o.begin(t.Context(), t, o.appendOne)
	o.endArchiver()
	if err := wait.Receive(t, "the append", result); err != nil {
		t.Error(err)
	}
}

// hookedArchive runs the function before ahead of each append, and fails the append with its error.
type hookedArchive struct {
	archive.Archive
	before func() error
}

func (a hookedArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	if err := a.before(); err != nil {
		return evtid.ID{}, err
	}
	return a.Archive.Append(ctx, stream, prev, records)
}

func TestLongAppendsThatOutrunTheArchiveDoNotFillRedis(t *testing.T) {
	long.Test(t)
	t.Parallel()
	const callers, each = 4, 150 // 300 MB
	slow := hookedArchive{openArchiveFile(t), func() error {
		wait.Pace(20 * time.Millisecond)
		return nil
	}}
	srv := redistest.Start(t, "--maxmemory", "160mb")
	_, stream := startWithStream(t, srv, runtime.StreamConfig{Name: streamName, Archive: slow, Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(4)})
	var appends sync.WaitGroup
	for range callers {
		appends.Go(func() {
			for range each {
				if _, err := stream.Append(wait.Context(t), halfMB); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	appends.Wait()
	wait.For(t, "the last trim", func() bool { return lengthOf(srv, streamName.Key()) == 4 })
	n := 0
	for _, err := range stream.Read(wait.Context(t), evtlog.Window{}) {
		if err != nil {
			t.Fatal(err)
		}
		n++
	}
	if n != callers*each {
		t.Errorf("%d records, want %d", n, callers*each)
	}
}

func TestFullServerFreesItselfAfterAnOutage(t *testing.T) {
	t.Parallel()
	for name, serve := range map[string]func(*testing.T) (url string){
		"redis": func(t *testing.T) string { return smallServer(t).URL() },
		"in-process": func(t *testing.T) string {
			server, err := memredis.Start()
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(server.Close)
			server.SetMaxMemory(4 << 20)
			return server.URL()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var down atomic.Bool
			unavailable := hookedArchive{openArchiveFile(t), func() error {
				if !down.Load() {
					return nil
				}
				return errors.New("unavailable")
			}}
			var trims atomic.Int64
			stream := start(t, fixture.Process{
				Redis:   runtime.Redis{URL: serve(t)},
				Streams: []runtime.StreamConfig{{Name: streamName, Archive: unavailable, Durability: runtime.Batch(10_000), Retention: evtlog.KeepLast(1)}},
				Observer: func(n notice.Notice) {
					if _, ok := n.(notice.Trimmed); ok {
						trims.Add(1)
					}
				},
			}).Stream(streamName)
			if err := stream.Admin().Create(wait.Context(t)); err != nil { // a new stream needs the archive once
				t.Fatal(err)
			}
			down.Store(true)
			record := []evtlog.Field{evtlog.F("v", strings.Repeat(tenKB, 10))}
			written := -1
			var err error
			for ; err == nil && written < 200; written++ {
				_, _, err = stream.AppendAtomic(wait.Context(t), evtlog.Precondition{}, record)
			}
			if !errors.Is(err, evtlog.ErrOutOfMemory) {
				t.Fatalf("after %d appends: %v", written, err)
			}
			down.Store(false)
			wait.For(t, "a trim", func() bool { return trims.Load() > 0 })
			wait.For(t, "room for an append", func() bool {
				_, err := stream.Append(wait.Context(t), record...)
				return err == nil
			})
			if n := len(collect(t, stream, evtlog.Window{})); n != written+1 {
				t.Errorf("%d records, want %d", n, written+1)
			}
		})
	}
}

// The watermark never reaches records that Redis has lost.
func TestAppendsDoNotWaitForLostRecords(t *testing.T) {
	t.Parallel()
	o := startOverloaded(t, true)
	result := o.begin(wait.Context(t), t, o.appendOne)
	o.srv.Do("DEL", streamName.Key())
	if err := wait.Receive(t, "the append", result); err != nil {
		t.Fatal(err)
	}
}
