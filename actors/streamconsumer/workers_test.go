package streamconsumer

import (
	"context"
	"errors"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func withWorkers(n int) option {
	return with(func(c *Config) { c.Workers = n })
}

// Records of one key are handled one at a time and in order, different keys at
// the same time, and each once.
func TestWorkersKeepOrderPerKey(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.appendKeys(300, 5)
	var (
		mu      sync.Mutex
		perKey  = map[string][]evtid.ID{}
		inside  = map[string]int{}
		most    int
		running int
	)
	together := make(chan struct{})
	twoRun := sync.OnceFunc(func() { close(together) })
	handler := func(_ context.Context, d evtlog.Delivery) error {
		k := d.Key()
		mu.Lock()
		perKey[k] = append(perKey[k], d.ID)
		inside[k]++
		running++
		most = max(most, running)
		if inside[k] > 1 {
			t.Errorf("two records of key %s at a time", k)
		}
		if running > 1 {
			twoRun()
		}
		mu.Unlock()
		<-together
		for range rand.IntN(10) {
			runtime.Gosched()
		}
		mu.Lock()
		inside[k]--
		running--
		mu.Unlock()
		return nil
	}
	m := w.start("a", handler, ordered(4))
	w.settle()
	m.halt()
	handled := 0
	for k, got := range perKey {
		handled += len(got)
		if !slices.IsSortedFunc(got, evtid.ID.Compare) {
			t.Errorf("key %s was handled in the order %v", k, got)
		}
	}
	if handled != len(ids) || most < 2 || most > 4 {
		t.Errorf("%d handled, at most %d at a time; want %d, 2 to 4", handled, most, len(ids))
	}
	if s := m.Stats(); s.Acked != int64(len(ids)) || s.NotOwned != 0 || s.Running != 0 || s.Queued != 0 {
		t.Errorf("Stats = %+v", s)
	}
}

// A key that hangs holds no other key up: not what was read with it, and not
// what comes later.
func TestSlowKeyDoesNotBlockOtherKeys(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.appendKeys(4, 2)
	release := make(chan struct{})
	j := journal{then: func(ctx context.Context, d evtlog.Delivery) error {
		if d.ID == ids[0] {
			<-release
		}
		return nil
	}}
	m := w.start("a", j.handle, ordered(2))
	wait.For(t, "the other key is handled", func() bool { return j.times(ids[3]) == 1 })
	later := w.appendKeys(2, 2)
	wait.For(t, "what came later is handled and acknowledged", func() bool {
		p := w.pending()
		return j.times(later[1]) == 1 && len(p) == 3
	})
	if j.times(ids[2]) != 0 || j.times(later[0]) != 0 {
		t.Error("a record overtook another one of its key")
	}
	s := m.Stats()
	if s.Running != 1 || s.Handling != ids[0] || s.Queued != 2 {
		t.Errorf("Stats = %+v", s)
	}
	close(release)
	w.settle()
}

// Without a key each record stands for itself.
func TestWorkersWithoutAKey(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.append(3)
	var inside atomic.Int32
	all := make(chan struct{})
	handler := func(ctx context.Context, _ evtlog.Delivery) error {
		if inside.Add(1) == 3 {
			close(all)
		}
		select {
		case <-all:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	w.start("a", handler, withWorkers(3))
	w.settle()
}

// A stop waits for every running handler, acknowledges each, and leaves the rest
// pending.
func TestStopWaitsForEveryWorker(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(6)
	var began sync.WaitGroup
	began.Add(2)
	j := journal{}
	j.then = func(ctx context.Context, d evtlog.Delivery) error {
		began.Done()
		<-ctx.Done()
		if !errors.Is(context.Cause(ctx), evtlog.ErrStopped) {
			t.Errorf("cause = %v", context.Cause(ctx))
		}
		if d.ID == ids[0] {
			return supervise.Wait(context.WithoutCancel(ctx), 500*time.Millisecond)
		}
		return nil
	}
	m := w.start("a", j.handle, withWorkers(2))
	began.Wait()
	if err := m.halt(); err != nil {
		t.Errorf("got %v", err)
	}
	if got := len(j.ids()); got != 2 {
		t.Errorf("%d were handled, want the two that had begun", got)
	}
	if p := w.pending(); len(p) != 4 || p[0].ID != ids[2] {
		t.Errorf("pending = %v, want the four that were not begun", p)
	}
	j.then = nil
	w.start("a", j.handle)
	w.settle()
	if j.len() != 6 {
		t.Errorf("handled %v", j.ids())
	}
}

// Cancel and a lost record end the right one of the running handlers.
func TestCancelReachesTheRightWorker(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(3)
	boom := errors.New("boom")
	var mu sync.Mutex
	causes := map[evtid.ID]error{}
	release := make(chan struct{})
	handler := func(ctx context.Context, d evtlog.Delivery) error {
		select {
		case <-ctx.Done():
			mu.Lock()
			causes[d.ID] = context.Cause(ctx)
			mu.Unlock()
		case <-release:
		}
		return nil
	}
	cause := func(id evtid.ID) error {
		mu.Lock()
		defer mu.Unlock()
		return causes[id]
	}
	m := w.start("a", handler, withWorkers(3))
	wait.For(t, "all run", func() bool { return m.Stats().Running == 3 })
	if !m.Cancel(ids[1], boom) {
		t.Error("the second is said not to run")
	}
	wait.For(t, "the second is cancelled", func() bool { return errors.Is(cause(ids[1]), boom) })
	w.server.Do("XCLAIM", w.stream.Key(), testGroup, "thief", "0", ids[2].Entry(), "JUSTID")
	if err := m.renew(); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the third learns that it was taken", func() bool { return errors.Is(cause(ids[2]), evtlog.ErrNotOwner) })
	wait.For(t, "the first alone runs", func() bool { return m.Stats().Running == 1 })
	if err := cause(ids[0]); err != nil {
		t.Errorf("the first was cancelled: %v", err)
	}
	close(release)
	wait.For(t, "only the stolen one is pending", func() bool {
		p := w.pending()
		return len(p) == 1 && p[0].ID == ids[2] && p[0].Consumer == "thief"
	})
}

// While several handlers take longer than MinIdle, all records of the member are renewed, and
// no other member gets them.
func TestRenewalCoversEveryWorker(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(6)
	var g gauge
	var j journal
	release := make(chan struct{})
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		defer g.enter(d.ID)()
		<-release
		return nil
	}
	m := w.start("a", j.handle, withWorkers(2))
	m.awaitHeld(2, 4)
	m.wantRenewed(ids...)
	w.startPeer(j.handle)
	close(release)
	w.settle()
	if g.overlaps() || j.len() != 6 {
		t.Errorf("overlap %v, %d deliveries; want none, 6", g.overlaps(), j.len())
	}
}

// Failures of several workers: each is tried again, the deadly ones end in the
// dead-letter stream, the others are acknowledged, and nothing is handled twice at a time.
func TestWorkersRetryAndDeadLetter(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(200)
	bad := map[evtid.ID]bool{ids[3]: true, ids[77]: true, ids[150]: true}
	flaky := map[evtid.ID]bool{ids[10]: true, ids[11]: true, ids[90]: true}
	var g gauge
	j := journal{}
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		defer g.enter(d.ID)()
		switch {
		case bad[d.ID]:
			return errors.New("never")
		case flaky[d.ID] && d.Attempts < 3:
			panic("not yet")
		}
		return nil
	}
	m := w.start("a", j.handle, withWorkers(8), with(func(c *Config) { c.MaxDeliveries, c.FetchSize = 4, 16 }))
	w.settle()
	m.halt()
	for _, id := range ids {
		want := 1
		if bad[id] {
			want = 4
		} else if flaky[id] {
			want = 3
		}
		if got := j.times(id); got != want {
			t.Errorf("%s was delivered %d times, want %d", id, got, want)
		}
	}
	if n := len(w.records(w.deadLog())); n != 3 || g.overlaps() {
		t.Errorf("%d dead letters, overlap %v", n, g.overlaps())
	}
}

// A connection that breaks again and again loses nothing, and nothing that was
// handled is offered again once its acknowledgement got through.
func TestWorkersOverABrokenConnection(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(400)
	permits := make(chan struct{}, len(ids))
	j := journal{then: func(context.Context, evtlog.Delivery) error {
		<-permits
		return nil
	}}
	var g gauge
	m := w.start("a", func(ctx context.Context, d evtlog.Delivery) error {
		defer g.enter(d.ID)()
		return j.handle(ctx, d)
	}, withWorkers(8))
	for n := 1; n < 4; n++ {
		for range 80 {
			permits <- struct{}{}
		}
		wait.For(t, "it continues", func() bool { return j.len() >= n*80 })
		for _, id := range w.readerIDs() {
			w.server.Do("CLIENT", "KILL", "ID", id)
		}
	}
	close(permits)
	w.settle()
	if j.len() != len(ids) || g.overlaps() {
		t.Errorf("%d deliveries of %d, overlap %v", j.len(), len(ids), g.overlaps())
	}
	if m.Stats().Reconnects == 0 {
		t.Error("the connection was never cut")
	}
}

// hanging returns a handler that never ends the delivery of id before release is closed.
func hanging(id evtid.ID, release chan struct{}) *journal {
	return &journal{then: func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == id {
			<-release
		}
		return nil
	}}
}

// A handler that hangs holds only its own record: another member gets the others that were
// read with it, as if they had never been delivered.
func TestHangingHandlerHoldsOnlyItsRecord(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, release := w.append(10), make(chan struct{})
	stuck := hanging(ids[0], release)
	a := w.start("a", stuck.handle)
	a.awaitHeld(1, 9)
	a.hang()
	var peer journal
	w.start("b", peer.handle)
	wait.For(t, "the other nine are handled", func() bool { return len(w.pending()) == 1 })
	handled := peer.ids()
	slices.SortFunc(handled, evtid.ID.Compare)
	equalIDs(t, "handled by the peer", handled, ids[1:])
	for _, d := range peer.deliveries() {
		if d.Attempts != 1 {
			t.Errorf("Attempts of %s = %d, want 1: no handler had it before", d.ID, d.Attempts)
		}
	}
	if p := w.pending(); p[0].ID != ids[0] || p[0].Consumer != "a" || a.Stats().Running != 1 {
		t.Errorf("pending = %+v, Stats = %+v", p, a.Stats())
	}
	later := w.append(3)
	wait.For(t, "new records are handled too", func() bool { return peer.times(later[2]) == 1 })
	close(release)
	w.settle()
	equalIDs(t, "handled where it hung", stuck.ids()[:1], ids[:1])
}

// With a free worker the others stay here, and new records come at once.
func TestHangingHandlerLeavesTheOtherWorkers(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, release := w.append(10), make(chan struct{})
	stuck := hanging(ids[0], release)
	w.start("a", stuck.handle, withWorkers(2))
	wait.For(t, "the others are handled", func() bool { return len(w.pending()) == 1 })
	later := w.append(1)
	wait.For(t, "a new one is handled", func() bool { return stuck.times(later[0]) == 1 })
	close(release)
	w.settle()
}

// Alone in its group, a member with a handler slower than MinIdle gets through all the same,
// and each record is delivered once.
func TestSlowHandlerAloneInItsGroup(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(6)
	var calls turnstile
	j := journal{then: calls.handle}
	m := w.start("a", j.handle, with(func(c *Config) { c.MaxDeliveries = 2 }))
	for _, id := range ids {
		calls.await(t, "the next record", id)
		m.hang()
		m.awaitHeld(1, 0)
		calls.end(nil, id)
	}
	w.settle()
	equalIDs(t, "handled, in order", j.ids(), ids)
	for _, d := range j.deliveries() {
		if d.Attempts != 1 {
			t.Errorf("Attempts of %s = %d, want 1", d.ID, d.Attempts)
		}
	}
}

// The records behind a slow handler are released. If no other member takes them, they still come
// before newer ones.
func TestOrderIsKeptAfterAHandlerSlowerThanMinIdle(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, release := w.append(3), make(chan struct{})
	j := hanging(ids[0], release)
	m := w.start("a", j.handle)
	m.awaitHeld(1, 2)
	m.hang()
	m.awaitHeld(1, 0)
	ids = append(ids, w.append(3)...)
	close(release)
	w.settle()
	equalIDs(t, "handled", j.ids(), ids)
}

func TestFailedCheckOfOwnershipSkipsNoRecord(t *testing.T) {
	t.Parallel()
	var j journal
	var checks atomic.Int32
	m := newMember(t.Context(), t.Context(), &Consumer{cfg: Config{Name: "a", Handler: j.handle}.withDefaults(), ports: ports{lease: leasesOf(nil), rnd: func() float64 { return 0 }}})
	m.workers.confirm = func(context.Context) error {
		if checks.Add(1) == 1 {
			return errors.New("connection reset")
		}
		return nil
	}
	m.workers.add(unconfirmed(tids(1, 2)))
	m.awaitHandlers()
	equalIDs(t, "handled", j.ids(), tids(1, 2))
}

// unconfirmed returns deliveries whose ownership has to be checked before they start.
func unconfirmed(ids []evtid.ID) []*delivery {
	run := make([]*delivery, len(ids))
	for i, id := range ids {
		run[i] = &delivery{}
		run[i].record.ID = id
	}
	return run
}

func TestBatchesAreLargeAndBlameOneRecord(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.appendKeys(3000, 500)
	last, handled, batches, panicked := map[string]evtid.ID{}, 0, 0, false // no lock: one batch runs at a time
	m := w.start("", nil, batchHandler(func(ctx context.Context, batch []evtlog.Delivery) error {
		if slices.ContainsFunc(batch, func(d evtlog.Delivery) bool { return d.ID == ids[2950] }) {
			return evtlog.Dead("one is bad")
		}
		if len(batch) > 1 && !panicked {
			panicked = true
			panic("once")
		}
		for _, d := range batch {
			if !last[d.Key()].Less(d.ID) {
				t.Errorf("%s is out of order", d.ID)
			}
			last[d.Key()] = d.ID
		}
		handled += len(batch)
		if batch[0].Attempts > 1 {
			return nil
		}
		batches++
		return supervise.Wait(ctx, 5*time.Millisecond)
	}), ordered(200))
	w.settle()
	m.halt()
	w.wantOneLetter(ids[2950])
	t.Logf("%d records in %d batches", handled, batches)
	if handled != 2999 || batches > 300 {
		t.Fail()
	}
}

// projection is the function of a batched handler that checks the order of each key.
type projection struct {
	t *testing.T
	// fail decides about a batch before it is applied.
	fail func(ctx context.Context, batch []evtlog.Delivery) error

	mu       sync.Mutex
	applied  map[string][]evtid.ID
	attempts map[evtid.ID]int
	batches  int
	largest  int
}

func newProjection(t *testing.T) *projection {
	return &projection{t: t, applied: map[string][]evtid.ID{}, attempts: map[evtid.ID]int{}}
}

func (p *projection) apply(ctx context.Context, batch []evtlog.Delivery) error {
	if p.fail != nil {
		if err := p.fail(ctx, batch); err != nil {
			return err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.batches++
	p.largest = max(p.largest, len(batch))
	for _, d := range batch {
		p.applied[d.Key()] = append(p.applied[d.Key()], d.ID)
		p.attempts[d.ID] = d.Attempts
	}
	return nil
}

// want checks that each record was applied once, in the order of its key. appendKeys has made them.
func (p *projection) want(w *world, except ...evtid.ID) {
	p.t.Helper()
	want := map[string][]evtid.ID{}
	for _, r := range w.records(w.log) {
		if !slices.Contains(except, r.ID) {
			want[r.Key()] = append(want[r.Key()], r.ID)
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for key, ids := range want {
		equalIDs(p.t, "key "+key, p.applied[key], ids)
	}
}

func has(batch []evtlog.Delivery, id evtid.ID) bool {
	return slices.ContainsFunc(batch, func(d evtlog.Delivery) bool { return d.ID == id })
}

func TestABusyKeyFillsItsBatches(t *testing.T) {
	t.Parallel()
	w, p := newWorld(t), newProjection(t)
	w.appendKeys(1000, 1)
	w.start("", nil, batchHandler(p.apply), ordered(100))
	w.settle()
	p.want(w)
	if p.batches > 20 || p.largest != 100 {
		t.Errorf("%d batches, the largest of %d", p.batches, p.largest)
	}
}

func batchHandler(handle evtlog.BatchHandler) option {
	return func(c *Config, _ *ports) { c.BatchHandler = handle }
}

func TestKeysKeepTheirOrderIfBatchesFail(t *testing.T) {
	t.Parallel()
	w, p := newWorld(t), newProjection(t)
	ids := w.appendKeys(300, 3)
	dead, slow, failures := ids[10], ids[200], 0
	p.fail = func(_ context.Context, batch []evtlog.Delivery) error {
		switch {
		case has(batch, dead):
			return evtlog.Dead("one is bad")
		case has(batch, slow) && failures < 2:
			failures++
			return errors.New("not yet")
		case has(batch, ids[290]) && len(batch) > 1:
			panic("in company")
		}
		return nil
	}
	w.start("", nil, batchHandler(p.apply), ordered(40))
	w.settle()
	p.want(w, dead)
	w.wantOneLetter(dead)
	for id, attempts := range p.attempts {
		if attempts > 2 && id != slow {
			t.Errorf("record %s came with attempt %d", id, attempts)
		}
	}
}

// The records that wait at a stop, and those of an interrupted batch, come again as first attempts, and in batches.
func TestAnInterruptedBatchCostsNoAttempt(t *testing.T) {
	t.Parallel()
	w, first, second := newWorld(t), newProjection(t), newProjection(t)
	w.appendKeys(100, 1)
	began := make(chan int, 1)
	first.fail = func(ctx context.Context, batch []evtlog.Delivery) error {
		began <- len(batch)
		<-ctx.Done()
		return ctx.Err()
	}
	m := w.start("", nil, batchHandler(first.apply), ordered(50))
	if size := wait.Receive(t, "the batch", began); size != 50 {
		t.Fatalf("the batch has %d records", size)
	}
	if err := m.halt(); err != nil {
		t.Fatal(err)
	}
	w.start("", nil, batchHandler(second.apply), ordered(50))
	w.settle()
	second.want(w)
	if second.batches > 4 {
		t.Errorf("%d batches", second.batches)
	}
}

func TestARecordThatIsReleasedInABatchEndsThatBatch(t *testing.T) {
	t.Parallel()
	w, p := newWorld(t), newProjection(t)
	ids := w.appendKeys(10, 1)
	began := make(chan struct{})
	p.fail = func(ctx context.Context, batch []evtlog.Delivery) error {
		if !has(batch, ids[4]) {
			return nil
		}
		close(began)
		<-ctx.Done()
		return context.Cause(ctx)
	}
	w.start("", nil, batchHandler(p.apply), ordered(50))
	wait.Receive(t, "the batch", began)
	if err := w.log.Group(testGroup).ReleasePending(t.Context(), ids[4], ids[4]); err != nil {
		t.Fatal(err)
	}
	w.settle()
	p.want(w, ids[4])
}

func TestAKeyContinuesAfterABatchThatOutlivesTheReleaseOfItsRecords(t *testing.T) {
	t.Parallel()
	w, p := newWorld(t), newProjection(t)
	ids := w.appendKeys(30, 1)
	began := make(chan struct{})
	p.fail = func(ctx context.Context, batch []evtlog.Delivery) error {
		if has(batch, ids[4]) {
			close(began)
			<-ctx.Done()
		}
		return nil
	}
	w.start("", nil, batchHandler(p.apply), ordered(10))
	wait.Receive(t, "the batch", began)
	if err := w.log.Group(testGroup).ReleasePending(t.Context(), ids[4], ids[6]); err != nil {
		t.Fatal(err)
	}
	w.settle()
	p.want(w)
}
