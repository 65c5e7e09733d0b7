// Package integration tests evtlog as a whole, with real Redis servers, archive files and
// processes. The tests inject faults such as crashes, failovers and disconnects, and check that
// every acknowledged record is either readable or reported as lost. The package also verifies the
// code in the README and the manual.
//
// Each test starts its own servers, and most use the stream q/s and the group "g". A test that must
// kill a process runs the test binary again as a consumer or a writer; see TestMain. The
// subdirectories contain the tests of individual features.
package integration

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestMain(m *testing.M) {
	if text := os.Getenv(consumerEnv); text != "" {
		runConsumerProcess(text)
		return
	}
	if text := os.Getenv(writerEnv); text != "" {
		runWriter(text)
		return
	}
	goleak.VerifyTestMain(m)
}

const (
	queue = "q"
	name  = "s"
	key   = "emq:{q}:stream:s"
)

var streamName = evtlog.StreamName(queue + "/" + name)

// testContext returns a context that is cancelled after three minutes or at the end of the test.
func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// random returns a source of random numbers whose seed is printed.
func random(t *testing.T) *rand.Rand {
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	return rand.New(rand.NewPCG(seed, 1))
}

// start starts a runtime. At the end of the test it stops the runtime, and fails the test if Stop
// returns an error.
func start(t *testing.T, cfg fixture.Process) *runtime.Runtime {
	t.Helper()
	rt, err := fixture.StartForTest(testContext(t), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { stop(t, rt) })
	return rt
}

func stop(t *testing.T, rt *runtime.Runtime) {
	t.Helper()
	if err := rt.Stop(wait.Context(t)); err != nil {
		t.Errorf("stop: %v", err)
	}
}

// startWithStream starts a runtime on srv, and opens the stream q/s with the configuration s.
func startWithStream(t *testing.T, srv *redistest.Server, s runtime.StreamConfig) (*runtime.Runtime, *runtime.Stream) {
	t.Helper()
	s.Name = streamName
	rt := start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Node: 1, Streams: []runtime.StreamConfig{s}})
	return rt, rt.Stream(streamName)
}

// openArchiveFile opens a temporary archive file, and verifies its integrity at the end of the
// test.
func openArchiveFile(t *testing.T) *archivefile.File {
	t.Helper()
	store, err := archivefile.Create(filepath.Join(t.TempDir(), "archive.db"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if _, err := store.Verify(context.Background()); err != nil {
			t.Errorf("verify: %v", err)
		}
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	return store
}

// openRedisLog returns direct access to the stream q/s in Redis, without a runtime.
func openRedisLog(t *testing.T, srv *redistest.Server) *redislog.Log {
	t.Helper()
	c, err := redislog.Open(testContext(t), redislog.Config{URL: srv.URL()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c.Log(streamName)
}

// collect reads a whole window.
func collect(t *testing.T, r evtlog.Reader, w evtlog.Window) []evtlog.Record {
	t.Helper()
	var out []evtlog.Record
	for rec, err := range r.Read(testContext(t), w) {
		if err != nil {
			t.Fatalf("read %+v: %v", w, err)
		}
		out = append(out, rec)
	}
	return out
}

// receipts maps the ID of each acknowledged append to the value that was appended.
type receipts struct {
	mu  sync.Mutex
	ids map[evtid.ID]string
}

func newReceipts() *receipts { return &receipts{ids: map[evtid.ID]string{}} }

// add stores a receipt, and fails the test if another append received the same ID.
func (r *receipts) add(t *testing.T, id evtid.ID, value string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if old, twice := r.ids[id]; twice {
		t.Errorf("ID %s was given to %q and to %q", id, old, value)
	}
	r.ids[id] = value
}

func (r *receipts) len() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.ids)
}

// check verifies that records are in ascending order and contain every acknowledged append with its
// value. If extraAllowed is true, records may also contain appends that were never acknowledged.
func (r *receipts) check(t *testing.T, records []evtlog.Record, extraAllowed bool) {
	t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	var last evtid.ID
	found, extra := 0, 0
	for _, rec := range records {
		if !last.Less(rec.ID) {
			t.Fatalf("%s came after %s", rec.ID, last)
		}
		last = rec.ID
		value, known := r.ids[rec.ID]
		if !known {
			extra++
			continue
		}
		found++
		if got, _ := rec.Get("v"); got != value {
			t.Fatalf("%s holds %q, %q was appended", rec.ID, got, value)
		}
	}
	if found != len(r.ids) {
		t.Errorf("%d of %d acknowledged records are readable", found, len(r.ids))
	}
	if extra > 0 && !extraAllowed {
		t.Errorf("%d records are readable that were never acknowledged", extra)
	}
}

// appendLoop appends from several goroutines until ctx is done or each has made n appends, and
// stores the receipts in got. An n of 0 means no limit. Errors are passed to failed, or fail the
// test if failed is nil.
func appendLoop(ctx context.Context, t *testing.T, log *runtime.Stream, callers, n int, got *receipts, failed func(err error)) {
	var wg sync.WaitGroup
	for caller := range callers {
		wg.Go(func() {
			for i := 0; (n == 0 || i < n) && ctx.Err() == nil; i++ {
				value := fmt.Sprintf("%d-%d", caller, i)
				id, err := log.Append(ctx, evtlog.F("v", value))
				switch {
				case err == nil:
					got.add(t, id, value)
				case ctx.Err() != nil:
					return
				case failed == nil:
					t.Errorf("append %s: %v", value, err)
					return
				default:
					failed(err)
				}
			}
		})
	}
	wg.Wait()
}
