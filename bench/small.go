package main

import (
	"context"
	"errors"
	"fmt"
	goruntime "runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

// What a full run does.
const (
	mintedIDs      = 2_000_000
	idleConsumers  = 50
	idleFor        = 10 * time.Second
	stalledCallers = 1_000_000
)

func smallTests() []test {
	nanoseconds := func(s sample) float64 { return float64(s.took) / float64(s.records) }
	return append(asTests(
		comparison{
			name: "ids", against: "oklog/ulid, monotonic, as string", unit: "ns/id", target: atMost(0.7),
			of: nanoseconds, limit: ulids, product: mints,
		},
		comparison{
			name: "ids-allocs", unit: "allocations/id", target: atMost(0), product: mints,
			of: func(s sample) float64 { return float64(s.allocs / uint64(s.records)) },
		},
	),
		test{names: []string{"idle"}, run: idleTest},
		test{names: []string{"idle-stream", "idle-stream-consumer", "idle-connections"}, run: idleStreamsTest},
		test{names: []string{"memory"}, run: memoryTest},
	)
}

func ulids(ctx context.Context, e *env) (sample, error) {
	return e.peer(ctx, "ulid", "", mintedIDs, 1)
}

// mints mints ids and writes each in both forms. The clock is read for each, as
// the peer does.
func mints(_ context.Context, e *env) (sample, error) {
	var m evtid.Minter
	buf := make([]byte, 0, 64)
	return e.timed(mintedIDs, func() error {
		for range mintedIDs {
			id, err := m.Mint(time.Now().UnixMilli(), 1)
			if err != nil {
				return err
			}
			buf = id.AppendEntry(id.AppendTo(buf[:0]))
		}
		return nil
	})
}

// idleTest measures the cost of idle consumers.
func idleTest(ctx context.Context, e *env) ([]Row, error) {
	name, err := e.fresh(ctx)
	if err != nil {
		return nil, err
	}
	cfg := fixture.Process{Streams: []runtime.StreamConfig{{Name: streamOf(name)}}}
	for i := range idleConsumers {
		cfg.Consumers = append(cfg.Consumers, fixture.Consumer{
			Stream: streamOf(name), Group: "g" + strconv.Itoa(i), ConsumerConfig: runtime.ConsumerConfig{Name: "c"},
			Handler: func(context.Context, evtlog.Delivery) error { return nil },
		})
	}
	rt, _, err := e.start(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer e.stop(ctx, rt)
	d := idleFor
	if e.quick {
		d = 2 * time.Second
	}
	if err := supervise.Wait(ctx, time.Second); err != nil {
		return nil, err
	}
	s, err := e.timed(1, func() error { return supervise.Wait(ctx, d) })
	if err != nil {
		return nil, err
	}
	row := Row{
		Name: "idle", Unit: "% of a core", Product: 100 * s.client.Seconds() / s.took.Seconds(),
		Note: fmt.Sprintf("%d consumers, %s, defaults; the redis-server used %.2f %%", idleConsumers, d, 100*s.server.Seconds()/s.took.Seconds()),
	}
	return []Row{row.judge(row.Product, atMost(2))}, nil
}

// memoryTest lets very many callers append while Redis does not reply. It measures the memory
// of the runtime for them: records, and callers that wait for space. Callers for whom there is
// not even room to wait are rejected, and stay until the end so that their goroutines are the
// same before and after.
func memoryTest(ctx context.Context, e *env) ([]Row, error) {
	name, err := e.fresh(ctx)
	if err != nil {
		return nil, err
	}
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{{Name: streamOf(name)}}})
	if err != nil {
		return nil, err
	}
	callers := e.pick(stalledCallers, 100_000)
	if err := e.redis.Process.Signal(syscall.SIGSTOP); err != nil {
		return nil, errors.Join(err, rt.Stop(ctx))
	}
	growth, rejected, stats, err := e.stall(ctx, log, callers)
	err = errors.Join(err, e.redis.Process.Signal(syscall.SIGCONT), rt.Stop(context.WithoutCancel(ctx)))
	if err != nil {
		return nil, err
	}
	row := Row{
		Name: "memory", Against: "the stated bound, MaxQueuedBytes", Unit: "bytes of heap", Product: growth, Limit: publisher.DefaultMaxQueuedBytes,
		Note: fmt.Sprintf("%d callers, each a goroutine whose stack is not counted; %d records queued, charged %d bytes; %d callers wait for room, %d were rejected", callers, stats.Queued, stats.QueuedBytes, stats.Waiting, rejected),
	}
	return []Row{row.judge(ratio(row.Product, row.Limit), atMost(1))}, nil
}

// stall lets callers append and returns by how much the heap has grown when all
// of them wait or were rejected, and how many were. The callers end with it.
func (e *env) stall(ctx context.Context, log *runtime.Stream, callers int) (float64, int64, publisher.Stats, error) {
	ctx, cancel := context.WithCancel(ctx)
	gate := make(chan struct{})
	var begun, rejected atomic.Int64
	var done sync.WaitGroup
	for range callers {
		done.Go(func() {
			<-gate
			begun.Add(1)
			if _, err := log.Append(ctx, fields...); errors.Is(err, evtlog.ErrOverloaded) && ctx.Err() == nil {
				rejected.Add(1)
				<-ctx.Done()
			}
		})
	}
	before := heap()
	close(gate)
	var settled int64
	err := until(ctx, "all callers wait", func() (bool, error) {
		if begun.Load() < int64(callers) {
			return false, supervise.Wait(ctx, 10*time.Millisecond)
		}
		last, s := settled, log.Admin().Stats()
		settled = int64(s.QueuedBytes) + int64(s.Waiting) + rejected.Load()
		return settled == last && s.QueuedBytes > 0, supervise.Wait(ctx, 200*time.Millisecond)
	})
	growth, stats := heap()-before, log.Admin().Stats()
	cancel()
	done.Wait()
	return growth, rejected.Load(), stats, err
}

// heap returns the live heap after two collections, because the first one does not empty
// pools.
func heap() float64 {
	var m goruntime.MemStats
	goruntime.GC()
	goruntime.GC()
	goruntime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}
