package embedded_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"os/exec"
	"regexp"
	"runtime/debug"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
)

// memoryLoad appends random events from concurrent writers, which are spread over the streams.
type memoryLoad struct{ streams, writers, eventBytes, batch int }

func TestLongTwoGigabytesPassThrough512MiB(t *testing.T) {
	long.Test(t)
	for name, load := range map[string]memoryLoad{
		"200 streams":  {streams: 200, writers: 200, eventBytes: 2000, batch: 100},
		"large events": {streams: 1, writers: 32, eventBytes: 500_000, batch: 1},
	} {
		t.Run(name, func(t *testing.T) { runWith512MiB(t, load.run) })
	}
}

// The test calls Upload itself, because the periodic upload starts only after ten minutes.
func TestLongUploadsUnderLoadFitInto512MiB(t *testing.T) {
	long.Test(t)
	runWith512MiB(t, func(t *testing.T) {
		d, err := datadir.Open(t.Context(), datadir.Dir(t.TempDir()), datadir.Options{Purpose: datadir.Serve})
		check(t, err)
		rt, err := d.Start(t.Context(), runtime.Config{})
		check(t, err)
		defer func() { check(t, rt.Stop(context.Background())) }()
		checkPeakMemory(t)
		load := memoryLoad{streams: 4, eventBytes: 500_000, batch: 4}
		load.open(t, rt)
		write := func(s *runtime.Stream) error { return load.write(t.Context(), s, 50_000_000, new(eventTotals)) }
		for _, s := range rt.Streams() {
			check(t, write(s))
		}
		var work errgroup.Group
		for _, s := range rt.Streams() {
			work.Go(func() error { return write(s) })
			work.Go(func() error { return d.Archive().Upload(t.Context(), s.Name()) })
		}
		check(t, work.Wait())
	})
}

// runWith512MiB runs body in a child process with GOMEMLIMIT=512MiB.
func runWith512MiB(t *testing.T, body func(*testing.T)) {
	if os.Getenv("EVTLOG_TEST_MEMORY_CHILD") != "" {
		body(t)
		return
	}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), "EVTLOG_TEST_MEMORY_CHILD=1", "GOMEMLIMIT=512MiB")
	out, err := child.CombinedOutput()
	t.Logf("%s", out)
	check(t, err)
}

func (l memoryLoad) run(t *testing.T) {
	const totalBytes = 2_000_000_000
	rt, err := embedded.Start(t.Context(), t.TempDir(), runtime.Config{})
	check(t, err)
	defer func() { check(t, rt.Stop(context.Background())) }()
	checkPeakMemory(t)
	l.open(t, rt)

	var written, read eventTotals
	writers, ctx := errgroup.WithContext(t.Context())
	for i := range l.writers {
		s := rt.Streams()[i%l.streams]
		writers.Go(func() error { return l.write(ctx, s, totalBytes/l.writers, &written) })
	}
	check(t, writers.Wait())
	for _, s := range rt.Streams() {
		for r, err := range s.Read(t.Context(), evtlog.Window{}) {
			check(t, err)
			read.add([]byte(r.Fields[0].Value))
		}
	}
	if read.bytes.Load() != totalBytes || read.checksum.Load() != written.checksum.Load() {
		t.Errorf("read %d bytes with checksum %d, want %d with %d", read.bytes.Load(), read.checksum.Load(), totalBytes, written.checksum.Load())
	}
}

func (l memoryLoad) open(t *testing.T, rt *runtime.Runtime) {
	for i := range l.streams {
		_, err := rt.Open(t.Context(), runtime.StreamConfig{Name: evtlog.StreamName(fmt.Sprint("shop/s", i))})
		check(t, err)
	}
}

func (l memoryLoad) write(ctx context.Context, s *runtime.Stream, bytes int, written *eventTotals) error {
	event := make([]byte, l.eventBytes)
	for range bytes / (l.eventBytes * l.batch) {
		batch := make([][]evtlog.Field, l.batch)
		for i := range batch {
			rand.Read(event)
			written.add(event)
			batch[i] = []evtlog.Field{evtlog.F("v", string(event))}
		}
		if _, err := s.AppendBatch(ctx, batch...); err != nil {
			return err
		}
	}
	return nil
}

// eventTotals summarises events regardless of their order.
type eventTotals struct{ bytes, checksum atomic.Int64 }

func (e *eventTotals) add(event []byte) {
	e.bytes.Add(int64(len(event)))
	e.checksum.Add(int64(crc32.ChecksumIEEE(event)))
}

// checkPeakMemory fails the test if the resident memory exceeds GOMEMLIMIT from now on. It leaves out mapped
// files, such as the archive, because the kernel reclaims their pages before it kills a process.
func checkPeakMemory(t *testing.T) {
	limit := debug.SetMemoryLimit(math.MaxInt64) // the garbage collector does not know the limit of a container either
	var peak int64
	var sampler errgroup.Group
	anonymous := regexp.MustCompile(`RssAnon:\s+(\d+) kB`)
	sampler.Go(func() error {
		for ticks := time.Tick(10 * time.Millisecond); t.Context().Err() == nil; <-ticks {
			status, err := os.ReadFile("/proc/self/status")
			if err != nil {
				return err
			}
			kB, err := strconv.ParseInt(string(anonymous.FindSubmatch(status)[1]), 10, 64)
			if err != nil {
				return err
			}
			peak = max(peak, kB<<10)
		}
		return nil
	})
	t.Cleanup(func() {
		check(t, sampler.Wait())
		t.Logf("peak memory: %d MiB", peak>>20)
		if peak > limit {
			t.Errorf("the process exceeded its limit of %d MiB", limit>>20)
		}
	})
}
