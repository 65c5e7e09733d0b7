package integration

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	goruntime "runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

const (
	followRate = 500
	// stallBytes is the minimum amount that is appended while the follower is stalled. It far
	// exceeds the buffers of the archive and the live reader, which may also fill during that time.
	stallBytes = 32 << 20
	followJob  = "JOB00000000001"
	// fieldLast marks the final record of the test.
	fieldLast = "last"
)

// followBody makes records large enough that buffering them visibly grows the heap.
var followBody = strings.Repeat("x", 16<<10)

// This test follows a stream while all connections are closed about once a second, and stalls the
// follower for several seconds. The follower must receive every record once and in order. The stall
// must neither accumulate records in memory nor hold up archiving.
func TestSlowFollowerReceivesEveryRecordAcrossDisconnects(t *testing.T) {
	long.SkipIfShort(t)
	limit, long := soak(t, 8*time.Second)
	stall := 5 * time.Second
	if long {
		stall = 90 * time.Second
	}
	f := newFollowedStream(t)
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	work.Go(func() { f.append(ctx) })
	work.Go(func() { f.disconnectRandomly(ctx) })
	defer work.Wait()
	defer cancel()

	follow, stop := context.WithTimeout(context.Background(), limit+stall+2*wait.Timeout)
	defer stop()
	var got []evtid.ID
	outages := 0
	stallAt := time.Now().Add(limit / 3)
	for rec, err := range f.log.Follow(follow, evtid.ID{}) {
		switch {
		case errors.Is(err, evtlog.ErrUnavailable):
			outages++
			continue
		case err != nil:
			t.Fatalf("after %d records: %v", len(got), err)
		}
		got = append(got, rec.ID)
		if v, _ := rec.Get("v"); v != fmt.Sprint(len(got)-1) {
			t.Fatalf("record %d holds %q", len(got)-1, v)
		}
		if !stallAt.IsZero() && time.Now().After(stallAt) {
			stallAt = time.Time{}
			f.stallFollower(stall)
			time.AfterFunc(limit*2/3, cancel)
		}
		if _, last := rec.Get(fieldLast); last {
			break
		}
	}
	work.Wait()
	t.Logf("%d records followed, %d errors reported, %d cuts, %d connections made", len(got), outages, f.disconnects, f.proxy.Accepted())
	if !slices.Equal(got, f.ids) {
		t.Errorf("%d records were followed, %d were appended; they are not the same in the same order", len(got), len(f.ids))
	}
	if f.disconnects == 0 {
		t.Error("the faults did not happen; the test has shown nothing")
	}
}

// followedStream is a stream that is written, archived and followed through a fault-injecting
// proxy.
type followedStream struct {
	t           *testing.T
	rnd         *rand.Rand
	proxy       *faultproxy.Proxy
	rt          *runtime.Runtime
	log         *runtime.Stream
	disconnects int

	mu  sync.Mutex
	ids []evtid.ID
}

func newFollowedStream(t *testing.T) *followedStream {
	t.Helper()
	f := &followedStream{t: t, rnd: random(t)}
	srv := redistest.Start(t)
	f.proxy = faultproxy.Start(t, srv.Addr)
	f.rt = start(t, fixture.Process{
		Redis: runtime.Redis{URL: f.proxy.URL()}, Node: 1,
		Streams: []runtime.StreamConfig{{
			Name: streamName, Retention: evtlog.KeepLast(500), Durability: runtime.Batch(200), Archive: openArchiveFile(t),
		}},
	})
	f.log = f.rt.Stream(streamName)
	return f
}

// append writes records at followRate until ctx is done. Every tenth record has no announcement.
func (f *followedStream) append(ctx context.Context) {
	tick := time.NewTicker(time.Second / followRate)
	defer tick.Stop()
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Minute)
	defer cancel()
	for n, last := 0, false; !last; n++ {
		fields := []evtlog.Field{evtlog.F("v", fmt.Sprint(n)), evtlog.F("body", followBody)}
		last = ctx.Err() != nil
		if last {
			fields = append(fields, evtlog.F(fieldLast, "1"))
		}
		var id evtid.ID
		var err error
		if n%10 == 9 {
			id, err = f.log.Append(bounded, fields...)
		} else {
			id, err = f.log.Announce(bounded, "e", fields...)
		}
		if err != nil {
			f.t.Errorf("append %d: %v", n, err)
			return
		}
		f.mu.Lock()
		f.ids = append(f.ids, id)
		f.mu.Unlock()
		<-tick.C
	}
}

// disconnectRandomly closes all connections at random intervals until ctx is done.
func (f *followedStream) disconnectRandomly(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Duration(300+f.rnd.IntN(1200)) * time.Millisecond):
			f.proxy.CutAll()
			f.disconnects++
		}
	}
}

func (f *followedStream) count() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.ids)
}

// stallFollower blocks for at least d. It checks that the records appended meanwhile are archived
// and do not stay in memory.
func (f *followedStream) stallFollower(d time.Duration) {
	appended, heap := f.count(), heapInUse()
	wait.Pace(d)
	wait.For(f.t, "enough appends", func() bool { return (f.count()-appended)*len(followBody) >= stallBytes })
	bytes := int64(f.count()-appended) * int64(len(followBody))
	grown := heapInUse() - heap
	for range 10 { // take the minimum, because the archiver's batches briefly use memory too
		wait.Pace(20 * time.Millisecond)
		grown = min(grown, heapInUse()-heap)
	}
	f.t.Logf("stood still for %s or more: %d MiB appended, heap grew by %d KiB", d, bytes>>20, grown>>10)
	if grown > bytes/2+4<<20 { // the live reader keeps 4 MiB for all followers
		f.t.Errorf("the heap grew by %d bytes while %d were appended: they pile up for a slow receiver", grown, bytes)
	}
	f.mu.Lock()
	last := f.ids[len(f.ids)-1]
	f.mu.Unlock()
	wait.For(f.t, "the archiver to pass the slow receiver", func() bool {
		w, err := f.log.Admin().Watermark(f.t.Context())
		return err == nil && !w.Less(last)
	})
}

// heapInUse returns the size of the heap after a garbage collection, in bytes.
func heapInUse() int64 {
	goruntime.GC()
	var m goruntime.MemStats
	goruntime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
