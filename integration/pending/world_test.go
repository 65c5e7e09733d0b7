// Package pending_test checks the pending list, and the actions of an operator on one record. Pauses
// and renewals take an hour, so only an action can move a failed record.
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

// world is a Redis, an archive with a bucket, and two runtimes: the worker's and the operator's.
type world struct {
	t     *testing.T
	ctx   context.Context
	redis *redistest.Server
	store archive.Archive

	stream *runtime.Stream // the worker's
	group  *runtime.Group  // the operator's
	last   evtid.ID

	mu     sync.Mutex
	frozen map[evtid.ID]bool
	hangs  map[evtid.ID]bool
	calls  []evtid.ID
	causes []error // of the contexts of the handlers that hung
}

func newWorld(t *testing.T, keep evtlog.Keep) *world {
	t.Parallel()
	file, err := archivefile.Open(filepath.Join(t.TempDir(), "archive.db"))
	must(t, err)
	t.Cleanup(func() { must(t, file.Close()) })
	store, err := history.New(file, history.Config{Bucket: t.TempDir()})
	must(t, err)
	w := &world{t: t, ctx: wait.Context(t), redis: redistest.Start(t), store: store, frozen: map[evtid.ID]bool{}, hangs: map[evtid.ID]bool{}}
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

func (w *world) open(cfg runtime.StreamConfig) *runtime.Stream {
	cfg.Name, cfg.Archive = name, w.store
	rt, err := fixture.StartForTest(w.ctx, fixture.Process{
		Redis: runtime.Redis{URL: w.redis.URL()}, Streams: []runtime.StreamConfig{cfg}, Logger: slog.New(slog.DiscardHandler),
	})
	must(w.t, err)
	w.t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	return rt.Stream(name)
}

// add appends a record that is two days old.
func (w *world) add(key string) evtid.ID {
	w.last = w.last.Next()
	w.redis.Do("XADD", name.Key(), w.last.Entry(), "id", w.last.String(), "key", key)
	return w.last
}

// addFrozen appends a record that the handler refuses.
func (w *world) addFrozen(key string) evtid.ID {
	w.set(w.frozen, w.last.Next(), true)
	return w.add(key)
}

func (w *world) set(records map[evtid.ID]bool, id evtid.ID, on bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	records[id] = on
}

// consume starts a member in the worker's runtime.
func (w *world) consume(cfg runtime.ConsumerConfig) *runtime.Consumer {
	w.t.Helper()
	if cfg.MinIdle == 0 {
		cfg.MinIdle = time.Hour
	}
	cfg.Block = 100 * time.Millisecond
	c, err := w.stream.Group("g").Consume(w.ctx, w.handle, cfg)
	must(w.t, err)
	return c
}

func (w *world) handle(ctx context.Context, d evtlog.Delivery) error {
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
func (w *world) callsOf(id evtid.ID) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(w.calls), func(other evtid.ID) bool { return other != id }))
}

func (w *world) expectCalls(id evtid.ID, want int) {
	w.t.Helper()
	if got := w.callsOf(id); got != want {
		w.t.Errorf("the handler had %d calls for record %s, want %d", got, id, want)
	}
}

func (w *world) pending() (list []runtime.PendingRecord) {
	w.t.Helper()
	for p, err := range w.group.Pending(w.ctx) {
		must(w.t, err)
		list = append(list, p)
	}
	return list
}

// awaitFailure waits until the list shows that an attempt has failed, and that a pause follows.
func (w *world) awaitFailure(id evtid.ID, attempts int) (found runtime.PendingRecord) {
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

// awaitPending waits until the list has just these records.
func (w *world) awaitPending(want ...evtid.ID) {
	w.t.Helper()
	wait.For(w.t, "the pending records", func() bool {
		return slices.EqualFunc(w.pending(), want, func(p runtime.PendingRecord, id evtid.ID) bool { return p.ID == id })
	})
}

// notes returns what Redis has about failures and requests for a retry.
func (w *world) notes() []string {
	notes := w.redis.List("HKEYS", name.Prefix()+"failures:g")
	signals := w.redis.List("SMEMBERS", name.Prefix()+"failing")
	return append(notes, slices.DeleteFunc(signals, func(s string) bool { return strings.Contains(s, ":released:") })...)
}

func (w *world) awaitNoNotes() {
	w.t.Helper()
	wait.For(w.t, "the removal of the notes", func() bool { return len(w.notes()) == 0 })
}

func (w *world) openLetters() (open []runtime.DeadLetter) {
	w.t.Helper()
	for l, err := range w.group.DeadLetters(w.ctx) {
		must(w.t, err)
		if !l.Done() {
			open = append(open, l)
		}
	}
	return open
}
