package publisher

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// verdicts stores the result that each caller received, by record key.
type verdicts struct {
	mu    sync.Mutex
	byKey map[string]appendResult
}

type appendResult struct {
	id  evtid.ID
	err error
}

func (v *verdicts) note(key string, id evtid.ID, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.byKey == nil {
		v.byKey = map[string]appendResult{}
	}
	v.byKey[key] = appendResult{id, err}
}

// The test randomly cancels calls, breaks connections, rejects records and panics in the writer.
// Each caller must receive the true result of its own record, and no record may be duplicated.
// Batches are pooled, so a result delivered to a recycled batch would appear as another record's
// ID.
func TestResultsAreCorrectUnderRandomFaults(t *testing.T) {
	t.Parallel()
	t.Run("many callers", func(t *testing.T) { runChaos(t, 32, 400) })
	// With two callers most writes are direct.
	t.Run("two callers", func(t *testing.T) { runChaos(t, 2, 6_000) })
}

func runChaos(t *testing.T, callers, each int) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	var rnd atomic.Uint64
	chance := func(oneIn int) bool {
		r := rand.New(rand.NewPCG(seed, rnd.Add(1)))
		return r.IntN(oneIn) == 0
	}
	f := &fakeStream{}
	f.onFlush = func() (error, bool) {
		if chance(8) {
			runtime.Gosched()
		}
		if chance(20) {
			return errBroken, chance(2)
		}
		return nil, false
	}
	f.reject = func(evtid.ID) error {
		if chance(50) {
			return &redislog.ServerError{Message: "OOM"}
		}
		return nil
	}
	f.slow = func() bool { return chance(10) }
	p := newFakePublisher(t, f, Config{OnCommit: func(_, _ evtid.ID, _ int) {
		if chance(100) {
			panic("in the writer")
		}
	}})
	stop := run(t, p)
	var v verdicts
	var wg sync.WaitGroup
	for c := range callers {
		wg.Go(func() {
			for n := range each {
				key := fmt.Sprintf("%d.%d", c, n)
				ctx, cancel := context.WithCancel(t.Context())
				if chance(3) {
					cancel()
				} else if chance(2) {
					time.AfterFunc(time.Duration(rand.IntN(300))*time.Microsecond, cancel)
				}
				if n%10 == 9 {
					receipts, err := p.AppendBatch(ctx, [][]evtlog.Field{{evtlog.F("k", key+"a")}, {evtlog.F("k", key+"b")}}...)
					for i, r := range receipts {
						v.note(key+string(rune('a'+i)), r.ID, r.Err)
					}
					if receipts == nil && !errors.Is(err, evtlog.ErrOverloaded) {
						t.Errorf("batch: %v", err)
					}
				} else {
					id, err := p.Append(ctx, evtlog.F("k", key))
					v.note(key, id, err)
				}
				cancel()
			}
		})
	}
	wg.Wait()
	v.resolve(t, p)
	stop()
	v.check(t, f.all())
	if s := p.Stats(); s.QueuedBytes != 0 || s.Queued != 0 || s.Unresolved != 0 {
		t.Errorf("room is missing at the end: %+v", s)
	}
}

// resolve replaces each uncertain result with the result of Resolve.
func (v *verdicts) resolve(t *testing.T, p *Publisher) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	counts := map[string]int{}
	for key, told := range v.byKey {
		var uncertainErr *evtlog.UncertainError
		switch {
		case told.err == nil:
			counts["committed"]++
		case errors.As(told.err, &uncertainErr):
			counts["uncertain"]++
			told.id, told.err = uncertainErr.ID, p.Resolve(ctx, uncertainErr.ID)
			v.byKey[key] = told
			if errors.As(told.err, &uncertainErr) {
				t.Errorf("%s is still uncertain: %v", key, told.err)
			}
		case errors.Is(told.err, evtlog.ErrOverloaded):
			counts["withdrawn"]++
		default:
			counts["rejected"]++
		}
	}
	t.Logf("%v", counts)
	for _, kind := range []string{"committed", "uncertain", "withdrawn", "rejected"} {
		if counts[kind] == 0 {
			t.Errorf("the test had no case of %s: it proves nothing about that", kind)
		}
	}
}

func (v *verdicts) check(t *testing.T, records []evtlog.Record) {
	found := map[string]bool{}
	for i, r := range records {
		key := r.Fields[0].Value
		told := v.byKey[key]
		switch {
		case found[key]:
			t.Errorf("%s is there twice", key)
		case i > 0 && !records[i-1].ID.Less(r.ID):
			t.Errorf("%s follows %s", r.ID, records[i-1].ID)
		case told.err != nil:
			t.Errorf("%s is there; its caller got %v", key, told.err)
		case told.id != r.ID:
			t.Errorf("%s is there under %s; its caller got %s", key, r.ID, told.id)
		}
		found[key] = true
	}
	for key, told := range v.byKey {
		if told.err == nil && !found[key] {
			t.Errorf("%s is not there; its caller got a commit", key)
		}
	}
}

// The heap stays within the stated bound however many callers push against a
// stalled server.
func TestMemoryIsBoundedWhileServerIsStalled(t *testing.T) {
	const callers, limit, body = 30_000, 4 << 20, 16
	// Measure the memory that the waiting goroutines and their records use without a publisher.
	// Measure twice, because the first round also allocates goroutines that the Go runtime then
	// reuses.
	own := 0
	for range 2 {
		never := make(chan struct{})
		ctx, cancel := context.WithCancel(t.Context())
		own = heapGrowth(t, callers, func(started *atomic.Int64) {
			record := string(make([]byte, body))
			started.Add(1)
			select {
			case <-never:
			case <-ctx.Done():
			}
			runtime.KeepAlive(record)
		}, cancel, func(started int) bool { return started == callers })
	}

	release := make(chan struct{})
	p := newFakePublisher(t, &fakeStream{onFlush: func() (error, bool) { <-release; return nil, false }}, Config{MaxQueuedBytes: limit})
	stop := run(t, p)
	room := p.cfg.limits()
	admitted := room.bytes / (body + 1 + recordOverhead + fieldOverhead)
	var rejected atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	grown := heapGrowth(t, callers, func(*atomic.Int64) {
		record := string(make([]byte, body))
		_, err := p.Append(ctx, evtlog.F("k", record))
		if errors.Is(err, evtlog.ErrOverloaded) && ctx.Err() == nil {
			rejected.Add(1)
			<-ctx.Done()
		}
		runtime.KeepAlive(record)
		if err != nil && !errors.Is(err, evtlog.ErrOverloaded) && !errors.As(err, new(*evtlog.UncertainError)) {
			t.Errorf("append: %v", err)
		}
	}, func() {
		if used := p.Stats().QueuedBytes; used > limit {
			t.Errorf("%d bytes are charged, the limit is %d", used, limit)
		}
		cancel()
		close(release)
	}, func(int) bool { return int(rejected.Load()) == callers-admitted-room.calls })
	stop()
	bound := limit + maxFlushBytes
	t.Logf("%d bytes, %d of them the callers' own; bound %d", grown, own, bound)
	if grown-own > bound {
		t.Errorf("the heap grew by %d bytes beside the callers' own, stated are %d", grown-own, bound)
	}
}

// heapGrowth runs work in n goroutines, and measures the growth of the heap once ready returns
// true. It then calls end and waits for the goroutines.
func heapGrowth(t *testing.T, n int, work func(started *atomic.Int64), end func(), ready func(started int) bool) int {
	var started atomic.Int64
	var wg sync.WaitGroup
	before := heapInUse()
	for range n {
		wg.Go(func() { work(&started) })
	}
	wait.For(t, "all callers wait", func() bool { return ready(int(started.Load())) })
	grown := heapInUse() - before
	end()
	wg.Wait()
	return grown
}

// heapInUse returns the heap size after two garbage collections, because pooled objects survive the
// first.
func heapInUse() int {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}
