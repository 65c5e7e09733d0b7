package publisher

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// batchOf makes a batch of records that are charged cost each.
func batchOf(cost int, records int) *batch {
	b := &batch{done: make(chan struct{}, 1), records: make([]record, records), unfinished: records, cost: cost * records}
	for i := range b.records {
		b.records[i] = record{batch: b, cost: cost}
	}
	return b
}

// put queues a batch as a caller does.
func put(ctx context.Context, q *queue, b *batch) error {
	if got, err := q.tryPush(ctx, b, false); got == queued || err != nil {
		return err
	}
	if err := q.admit(ctx, b.cost); err != nil {
		return err
	}
	return q.push(b)
}

func waiters(q *queue) func(n int) func() bool {
	return func(n int) func() bool {
		return func() bool {
			return q.waitingCalls.Load() == int64(n)
		}
	}
}

func TestQueueReleasesRoomOfCancelledCalls(t *testing.T) {
	t.Parallel()
	q := newQueue(feedName, limits{100, 10})
	first := batchOf(100, 1)
	if err := put(t.Context(), q, first); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	left, admitted := make(chan error), make(chan error)
	go func() { left <- put(ctx, q, batchOf(100, 1)) }()
	wait.For(t, "one waits", waiters(q)(1))
	go func() { admitted <- put(t.Context(), q, batchOf(10, 1)) }()
	wait.For(t, "two wait", waiters(q)(2))
	cancel()
	if err := <-left; !errors.Is(err, evtlog.ErrOverloaded) || !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	q.withdraw(first)
	if err := <-admitted; err != nil {
		t.Error(err)
	}
	if queued, used, _ := q.depth(); queued != 1 || used != 10 {
		t.Errorf("%d records, %d bytes", queued, used)
	}
}

func TestQueueLimitsWaitingCalls(t *testing.T) {
	t.Parallel()
	q := newQueue(feedName, limits{bytes: 100, calls: 3})
	if err := put(t.Context(), q, batchOf(100, 1)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	told := make(chan error)
	for i := range 3 {
		go func() { told <- put(ctx, q, batchOf(100, 1)) }()
		wait.For(t, "it waits", waiters(q)(i+1))
	}
	err := put(t.Context(), q, batchOf(1, 1))
	if !errors.Is(err, evtlog.ErrOverloaded) || !strings.Contains(err.Error(), "3 calls") {
		t.Errorf("the fourth got %v", err)
	}
	cancel()
	for range 3 {
		if err := <-told; !errors.Is(err, context.Canceled) {
			t.Errorf("one that waited got %v", err)
		}
	}
	if _, _, n := q.depth(); n != 0 {
		t.Errorf("%d wait", n)
	}
}

func TestQueueTakesABatchInParts(t *testing.T) {
	t.Parallel()
	q := newQueue(feedName, limits{10_000, 10})
	several, single := batchOf(10, 5), batchOf(10, 1)
	for _, r := range []*batch{several, single} {
		if err := put(t.Context(), q, r); err != nil {
			t.Fatal(err)
		}
	}
	first := q.take(nil, 3, 1000)
	if len(first) != 3 || first[2] != &several.records[2] {
		t.Fatalf("took %d", len(first))
	}
	if got := q.take(nil, 3, 15); len(got) != 1 || got[0] != &several.records[3] {
		t.Fatalf("a flush of 15 bytes took %d records of 10", len(got))
	}
	q.withdraw(several)
	q.withdraw(several)
	if got := q.take(nil, 3, 5); len(got) != 1 || got[0] != &single.records[0] {
		t.Errorf("the record behind the batch: %d", len(got))
	}
	if queued, used, _ := q.depth(); queued != 0 || used != 50 {
		t.Errorf("%d records, %d bytes; want 0 and the 50 that were taken", queued, used)
	}
}

func TestAStopRejectsTheCallsThatWaitForRoom(t *testing.T) {
	t.Parallel()
	p := newFakePublisher(t, &fakeStream{}, Config{MaxQueuedBytes: 1 << 20})
	stop := run(t, p)
	if err := p.queue.admit(t.Context(), p.queue.limits.bytes); err != nil {
		t.Fatal(err)
	}
	result := make(chan error)
	go func() { _, err := p.Append(t.Context(), evtlog.F("k", "v")); result <- err }()
	wait.For(t, "one waits", waiters(p.queue)(1))
	stop()
	_ = p.queue.push(batchOf(p.queue.limits.bytes, 1))
	if err := <-result; !errors.Is(err, evtlog.ErrStopped) || p.Stats().QueuedBytes != 0 {
		t.Errorf("got %v, %+v", err, p.Stats())
	}
}

func TestQueueAdmitsInOrder(t *testing.T) {
	q := newQueue(feedName, limits{100, 10})
	if err := put(t.Context(), q, batchOf(60, 1)); err != nil {
		t.Fatal(err)
	}
	var order []int
	var mu sync.Mutex
	var wg sync.WaitGroup
	// The small batch would fit, but must not pass the large batch, which could otherwise starve.
	for i, cost := range []int{90, 10} {
		wg.Go(func() {
			if err := put(t.Context(), q, batchOf(cost, 1)); err != nil {
				t.Error(err)
			}
			mu.Lock()
			order = append(order, cost)
			mu.Unlock()
		})
		wait.For(t, "it waits", waiters(q)(i+1))
	}
	if got := q.take(nil, 10, 1000); len(got) != 1 {
		t.Errorf("%d records were admitted", len(got))
	}
	q.release(60)
	wg.Wait()
	if _, used, _ := q.depth(); used != 100 || len(order) != 2 {
		t.Errorf("%d are charged; order %v", used, order)
	}
}
