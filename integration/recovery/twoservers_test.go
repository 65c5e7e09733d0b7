package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// archiveAheadOfClock returns an archive whose only record is dated in the future. Later IDs then
// depend only on that record and the writer number, so writers with equal numbers generate equal IDs.
func archiveAheadOfClock(t *testing.T) archive.Archive {
	t.Helper()
	a := evtlogtest.NewArchive()
	id, err := evtid.Before(time.Now().Add(50 * time.Second))
	check(t, err)
	_, err = a.Append(t.Context(), payments, evtlog.ID{}, []evtlog.Record{{ID: id, Fields: []evtlog.Field{evtlog.F("data", "0")}}})
	check(t, err)
	return a
}

// Two processes append the same fields through different Redis servers, and only the second record
// reaches the archive. The first process must not take that record for its own.
func TestRecordOfAnotherWriterConfirmsNothing(t *testing.T) {
	t.Parallel()
	for name, durability := range map[string]runtime.Durability{"Commit": runtime.Commit, "WaitArchived": runtime.Batch(1)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			shared := archiveAheadOfClock(t)
			failing := &lateArchive{Archive: shared}
			first := start(t, redistest.Start(t).URL(), runtime.StreamConfig{Archive: failing, Durability: durability})
			second := start(t, redistest.Start(t).URL(), runtime.StreamConfig{Archive: shared, Durability: durability})
			pay := func(p *process) error {
				id, err := p.Append(wait.Context(t), evtlog.F("data", "100"))
				if err != nil {
					return err
				}
				return p.WaitArchived(wait.Context(t), id)
			}

			failing.slow.Store(true)
			result := make(chan error, 1)
			go func() { result <- pay(first) }()
			failing.awaitDelayed(t)
			lost := failing.delayed.Load().records[0].ID
			check(t, pay(second))

			if err := wait.Receive(t, "the first append", result); err == nil {
				t.Error("both appends were acknowledged, but the archive stores only one")
			}
			if err := second.Resolve(wait.Context(t), lost); !errors.As(err, new(*evtlog.RejectedError)) {
				t.Errorf("Resolve returned %v for the lost record, want a RejectedError", err)
			}
		})
	}
}

// Redis continues after the highest ID for an XADD *, so another client can take an ID that evtlog has reserved.
func TestRecordOfAnotherClientConfirmsNothing(t *testing.T) {
	t.Parallel()
	failing := &lateArchive{Archive: evtlogtest.NewArchive()}
	p := start(t, redistest.Start(t).URL(), runtime.StreamConfig{Archive: failing, Durability: runtime.Commit})
	failing.slow.Store(true)
	result := make(chan error, 1)
	go func() {
		_, err := p.Append(wait.Context(t), evtlog.F("data", "100"))
		result <- err
	}()
	failing.awaitDelayed(t)
	failing.delayed.Load().records[0] = evtlog.Record{ID: failing.delayed.Load().records[0].ID, Unbranded: true, Fields: []evtlog.Field{evtlog.F("other", "client")}}
	failing.deliver(t)
	if err := wait.Receive(t, "the append", result); !errors.As(err, new(*evtlog.RejectedError)) {
		t.Errorf("the append returned %v, want a RejectedError", err)
	}
}

func (p *process) reportsSecondRedis() bool {
	return slices.ContainsFunc(p.rt.Health().Components, func(c runtime.Component) bool {
		return c.State == notice.Degraded && strings.Contains(c.Err.Error(), "another Redis")
	})
}

// A process that only reads would otherwise wait for new records forever, and report good health.
func TestHealthReportsSecondRedis(t *testing.T) {
	t.Parallel()
	cfg := runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Commit}
	writer := start(t, redistest.Start(t).URL(), cfg)
	writer.pay("first")
	reader := start(t, redistest.Start(t).URL(), runtime.StreamConfig{Archive: cfg.Archive, ReadOnly: true})
	reader.consume()
	wait.For(t, "the reader to report the writer's Redis", func() bool {
		_, _ = writer.Append(t.Context(), evtlog.F("data", "100"))
		return reader.reportsSecondRedis()
	})
}

// TestMoveToAnotherRedis follows the procedure in docs/operate/redis.md.
func TestMoveToAnotherRedis(t *testing.T) {
	t.Parallel()
	cfg := runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Commit}
	oldRedis := redistest.Start(t)
	before := start(t, oldRedis.URL(), cfg)
	consumer := before.consume()
	handled := before.pay("handled")
	check(t, consumer.Drain(wait.Context(t)))
	check(t, consumer.Stop(wait.Context(t)))
	unread := before.pay("unread")
	check(t, before.rt.Stop(wait.Context(t)))
	oldRedis.Stop()

	after := start(t, redistest.Start(t).URL(), cfg)
	if retry := after.pay("handled"); retry != handled {
		t.Errorf("a retry after the move returned %s, want the original ID %s", retry, handled)
	}
	newest := after.pay("newest")
	check(t, after.consume().Drain(wait.Context(t)))
	wait.For(t, "good health", func() bool { return after.rt.Health().OK() })
	after.stop()
	if want := []evtlog.ID{unread, newest}; !slices.Equal(after.handled, want) {
		t.Errorf("after the move, the group received %v, want %v", after.handled, want)
	}
}

// A write stores one record whose data is the number n, on behalf of one of many callers.
type write func(ctx context.Context, caller int, n int64) error

// writesOf returns a plain append, an idempotent append that is retried, and a command. The processes
// compete for the keys of the commands.
func writesOf(p *process) []write {
	counters, err := entity.Start(p.t.Context(), p.Stream, entity.Config[int, int64]{Apply: func(count *int, _ int64) { *count++ }})
	check(p.t, err)
	plain := func(ctx context.Context, _ int, n int64) error {
		_, err := p.Append(runtime.ForceAppend(ctx), evtlog.F("data", fmt.Sprint(n)))
		return err
	}
	idempotent := func(ctx context.Context, _ int, n int64) error {
		for ctx.Err() == nil {
			_, _, err := p.AppendAtomic(runtime.ForceAppend(ctx), evtlog.Precondition{IdempotencyKey: fmt.Sprint(n)}, []evtlog.Field{evtlog.F("data", fmt.Sprint(n))})
			if err == nil {
				return nil
			}
		}
		return &evtlog.UncertainError{Err: ctx.Err()}
	}
	command := func(ctx context.Context, caller int, n int64) error {
		_, err := counters.Do(ctx, fmt.Sprint(caller), func(int) ([]int64, error) { return []int64{n}, nil })
		return err
	}
	return []write{plain, idempotent, command}
}

func TestLongTwoLiveRedisServersLoseNothing(t *testing.T) {
	long.Test(t)
	// The process that has written last tends to keep winning, so it pauses while it leads by maxLead writes.
	const goal, maxLead, callersPerWrite = 100_000, 5000, 64
	cfg := runtime.StreamConfig{Archive: startNodes(t), Durability: runtime.Commit}
	processes := []*process{start(t, redistest.Start(t).URL(), cfg), start(t, redistest.Start(t).URL(), cfg)}
	var (
		issued       atomic.Int64
		acknowledged [2]atomic.Int64
		outcomes     sync.Map
		callers      sync.WaitGroup
	)
	for i, p := range processes {
		for _, write := range writesOf(p) {
			for caller := range callersPerWrite {
				callers.Go(func() {
					for acknowledged[0].Load()+acknowledged[1].Load() < goal {
						if acknowledged[i].Load()-acknowledged[1-i].Load() > maxLead {
							wait.Pace(10 * time.Millisecond)
							continue
						}
						n := issued.Add(1)
						ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
						err := write(ctx, caller, n)
						cancel()
						outcomes.Store(n, err)
						if err == nil {
							acknowledged[i].Add(1)
						}
					}
				})
			}
		}
	}
	callers.Wait()
	wait.For(t, "health to report the second Redis", func() bool { return slices.ContainsFunc(processes, (*process).reportsSecondRedis) })

	copies := countCopies(processes[0])
	wrong := 0
	for n, outcome := range outcomes.Range {
		err, _ := outcome.(error)
		if got := copies[n.(int64)]; !isPossible(got, err) {
			wrong++
			t.Logf("write %d returned %v, and is stored %d times", n, err, got)
		}
	}
	t.Logf("of %d writes, the processes acknowledged %d and %d", issued.Load(), acknowledged[0].Load(), acknowledged[1].Load())
	if wrong > 0 {
		t.Errorf("the log contradicts the outcomes of %d of %d writes", wrong, issued.Load())
	}
}

// countCopies counts the records of each write, and checks that no entity's history has forked.
func countCopies(p *process) map[int64]int {
	copies, events := map[int64]int{}, map[string]int{}
	for r, err := range p.Read(wait.Context(p.t), evtlog.Window{}) {
		check(p.t, err)
		var n int64
		check(p.t, r.Unmarshal(&n))
		copies[n]++
		events[r.Key()]++
		if seq, isEvent := r.Get("seq"); isEvent && seq != fmt.Sprint(events[r.Key()]) {
			p.t.Fatalf("event %d of key %s has the number %s", events[r.Key()], r.Key(), seq)
		}
	}
	return copies
}

// isPossible reports whether a write that returned err may be stored this many times.
func isPossible(copies int, err error) bool {
	switch {
	case err == nil:
		return copies == 1
	case errors.As(err, new(*evtlog.UncertainError)):
		return copies <= 1
	}
	return copies == 0
}
