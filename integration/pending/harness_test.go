// Package pending_test tests Group.Pending and the actions that an operator can take on a pending
// record, RetryNow and DeadLetterNow. The retry backoff and MinIdle are set to an hour, so that
// only such an action can move a failed record.
package pending_test

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

const name evtlog.StreamName = "shop/orders"

// testEnv contains two runtimes that share Redis, an archive and a bucket. The worker's runtime
// runs the consumers, and the operator's runtime inspects and changes the group.
type testEnv struct {
	t     *testing.T
	ctx   context.Context
	redis *redistest.Server
	store archive.Archive

	stream *runtime.Stream // in the worker's runtime
	group  *runtime.Group  // in the operator's runtime
	last   evtid.ID

	mu     sync.Mutex
	frozen map[evtid.ID]bool
	hangs  map[evtid.ID]bool
	calls  []evtid.ID
	causes []error // why each hanging handler was cancelled
}

func newTestEnv(t *testing.T, keep evtlog.Keep) *testEnv {
	t.Parallel()
	file, err := archivefile.Create(filepath.Join(t.TempDir(), "archive.db"))
	must(t, err)
	t.Cleanup(func() { must(t, file.Close()) })
	store, err := history.New(file, history.Config{Bucket: t.TempDir()})
	must(t, err)
	w := &testEnv{t: t, ctx: wait.Context(t), redis: redistest.Start(t), store: store, frozen: map[evtid.ID]bool{}, hangs: map[evtid.ID]bool{}}
	w.last, err = evtid.Before(time.Now().Add(-48 * time.Hour))
	must(t, err)
	w.stream = w.open(runtime.StreamConfig{Retention: keep})
	w.group = w.open(runtime.StreamConfig{ReadOnly: true}).Group("g")
	return w
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// open opens the stream in a new runtime. A writer uses Batch unless cfg sets a durability.
func (w *testEnv) open(cfg runtime.StreamConfig) *runtime.Stream {
	cfg.Name, cfg.Archive = name, w.store
	if !cfg.ReadOnly && cfg.Durability == 0 {
		cfg.Durability = runtime.Batch(10_000)
	}
	rt, err := fixture.StartForTest(w.ctx, fixture.Process{
		Redis: runtime.Redis{URL: w.redis.URL()}, Streams: []runtime.StreamConfig{cfg}, Logger: slog.New(slog.DiscardHandler),
	})
	must(w.t, err)
	w.t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	return rt.Stream(name)
}

// add appends a record that is two days old.
func (w *testEnv) add(key string) evtid.ID {
	w.last = w.last.Next()
	w.redis.Do("XADD", name.Key(), w.last.Entry(), "id", w.last.String(), "key", key)
	return w.last
}

// addFrozen appends a record for which the handler fails with "the account is frozen".
func (w *testEnv) addFrozen(key string) evtid.ID {
	w.set(w.frozen, w.last.Next(), true)
	return w.add(key)
}

func (w *testEnv) set(records map[evtid.ID]bool, id evtid.ID, on bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	records[id] = on
}

// consume starts a consumer in the worker's runtime.
func (w *testEnv) consume(cfg runtime.ConsumerConfig) *runtime.Consumer {
	w.t.Helper()
	if cfg.MinIdle == 0 {
		cfg.MinIdle = time.Hour
	}
	cfg.Block = 100 * time.Millisecond
	c, err := w.stream.Group("g").Consume(w.ctx, w.handle, cfg)
	must(w.t, err)
	return c
}

func (w *testEnv) handle(ctx context.Context, d evtlog.Delivery) error {
	w.mu.Lock()
	w.calls = append(w.calls, d.ID)
	frozen, hangs := w.frozen[d.ID], w.hangs[d.ID]
	w.mu.Unlock()
	if hangs {
		<-ctx.Done()
		w.mu.Lock()
		defer w.mu.Unlock()
		w.causes = append(w.causes, context.Cause(ctx))
		return ctx.Err()
	}
	if frozen {
		return evtlog.RetryAfter(time.Hour, errors.New("the account of "+d.Key()+" is frozen"))
	}
	return nil
}

// callsOf counts the calls of the handler for a record.
func (w *testEnv) callsOf(id evtid.ID) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(w.calls), func(other evtid.ID) bool { return other != id }))
}

func (w *testEnv) expectCalls(id evtid.ID, want int) {
	w.t.Helper()
	if got := w.callsOf(id); got != want {
		w.t.Errorf("the handler had %d calls for record %s, want %d", got, id, want)
	}
}

func (w *testEnv) pending() (list []runtime.PendingRecord) {
	w.t.Helper()
	for p, err := range w.group.Pending(w.ctx) {
		must(w.t, err)
		list = append(list, p)
	}
	return list
}

// awaitFailure waits until Pending shows that the given attempt has failed and the record is in
// backoff.
func (w *testEnv) awaitFailure(id evtid.ID, attempts int) (found runtime.PendingRecord) {
	w.t.Helper()
	wait.For(w.t, "the failure in the list", func() bool {
		for _, p := range w.pending() {
			if p.ID == id && p.Attempts == attempts && p.NextTry.Sub(p.FailedAt) > time.Minute && p.NextTry.After(time.Now()) {
				found = p
			}
		}
		return found.ID == id
	})
	return found
}

// awaitPending waits until exactly the records in want are pending.
func (w *testEnv) awaitPending(want ...evtid.ID) {
	w.t.Helper()
	wait.For(w.t, "the pending records", func() bool {
		return slices.EqualFunc(w.pending(), want, func(p runtime.PendingRecord, id evtid.ID) bool { return p.ID == id })
	})
}

// failureState returns the failure details and retry requests that Redis stores for the group.
func (w *testEnv) failureState() []string {
	notes := w.redis.List("HKEYS", name.Prefix()+"failures:g")
	signals := w.redis.List("SMEMBERS", name.Prefix()+"failing")
	return append(notes, slices.DeleteFunc(signals, func(s string) bool { return strings.Contains(s, ":released:") })...)
}

func (w *testEnv) awaitNoFailureState() {
	w.t.Helper()
	wait.For(w.t, "the removal of the notes", func() bool { return len(w.failureState()) == 0 })
}

func (w *testEnv) openDeadLetters() (open []runtime.DeadLetter) {
	w.t.Helper()
	for l, err := range w.group.DeadLetters(w.ctx) {
		must(w.t, err)
		if !l.Done() {
			open = append(open, l)
		}
	}
	return open
}
