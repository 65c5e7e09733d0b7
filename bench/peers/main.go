// Command peers runs one benchmark workload on a system that evtlog is compared with (NATS
// JetStream or SQLite), and prints the result as JSON. The bench command
// builds and runs it. It is a separate module so that evtlog does not depend on those systems.
//
//	peers [-dir DIR] [-n RECORDS] [-callers N] [-events FILE] [-sync INTERVAL]
//	      [-key-count N] [-concurrent DURATION] [-solo DURATION] WORKLOAD
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// job holds the command-line flags.
type job struct {
	dir     string
	records int
	callers int
	// events is the path of a file with one event per line.
	events string
	// sync is how often JetStream syncs its files.
	sync string
	// The command workloads use these fields instead of records (see measureCommands).
	keys             int
	concurrent, solo time.Duration
}

// A workload sets up a system, runs a benchmark on it, and returns the cost without the setup.
type workload func(ctx context.Context, j job) (Result, error)

func workloads() map[string]workload {
	return map[string]workload{
		"jetstream-commands":      jetstreamCommands,
		"jetstream-pipeline":      jetstreamPipeline,
		"jetstream-post":          jetstreamPost,
		"sqlite-batched-commands": sqliteBatchedCommands,
		"sqlite-commands":         sqliteCommands,
	}
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, os.Args[1:], os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "peers:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, out io.Writer) error {
	var j job
	flags := flag.NewFlagSet("peers", flag.ContinueOnError)
	flags.StringVar(&j.dir, "dir", os.TempDir(), "directory for files; the caller removes it")
	flags.IntVar(&j.records, "n", 10_000, "number of records")
	flags.IntVar(&j.callers, "callers", 1, "number of callers")
	flags.StringVar(&j.events, "events", "", "file with one event in each line")
	flags.StringVar(&j.sync, "sync", "default", "sync_interval of JetStream: default, 1s or always")
	flags.IntVar(&j.keys, "key-count", keys, "number of keys that receive commands")
	flags.DurationVar(&j.concurrent, "concurrent", time.Second, "how long all callers send commands")
	flags.DurationVar(&j.solo, "solo", time.Second, "how long a single caller sends commands")
	if err := flags.Parse(args); err != nil {
		return err
	}
	switch flags.Arg(0) {
	case "versions":
		return versions(out)
	case "nats-server":
		return serveNATS(j, out)
	}
	do, ok := workloads()[flags.Arg(0)]
	if !ok {
		return fmt.Errorf("work %q is unknown; use one of %s", flags.Arg(0), strings.Join(slices.Sorted(maps.Keys(workloads())), ", "))
	}
	result, err := do(ctx, j)
	if err != nil {
		return fmt.Errorf("%s: %w", flags.Arg(0), err)
	}
	return json.NewEncoder(out).Encode(result)
}

// versions prints the module versions of the compared systems as JSON.
func versions(out io.Writer) error {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return fmt.Errorf("this program was built without module information")
	}
	found := map[string]string{}
	for _, m := range info.Deps {
		switch m.Path {
		case "modernc.org/sqlite", "github.com/nats-io/nats-server/v2", "github.com/nats-io/nats.go":
			found[m.Path] = m.Version
		}
	}
	return json.NewEncoder(out).Encode(found)
}

// Result is the cost of a workload. Allocs, Bytes and CPUSeconds cover this whole process, but not
// a server in another process. SoloP50 is the median latency of a single caller.
type Result struct {
	Records    int     `json:"records"`
	Seconds    float64 `json:"seconds"`
	P50        float64 `json:"p50_us"`
	P99        float64 `json:"p99_us"`
	SoloP50    float64 `json:"solo_p50_us"`
	Allocs     uint64  `json:"allocs"`
	Bytes      uint64  `json:"bytes"`
	CPUSeconds float64 `json:"cpu_seconds"`
}

// measureFunc measures f, which processes the given number of records. If latencies is not nil, f
// must fill it with the durations of the individual calls.
func measureFunc(records int, latencies []time.Duration, f func() error) (Result, error) {
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	cpu, start := cpuSeconds(), time.Now()
	err := f()
	took, cpu := time.Since(start), cpuSeconds()-cpu
	runtime.ReadMemStats(&after)
	slices.Sort(latencies)
	return Result{
		Records: records, Seconds: took.Seconds(), P50: percentile(latencies, 50), P99: percentile(latencies, 99),
		Allocs: after.Mallocs - before.Mallocs, Bytes: after.TotalAlloc - before.TotalAlloc, CPUSeconds: cpu,
	}, err
}

// checkStored returns an error unless a system has stored exactly the events that it acknowledged.
func checkStored(stored, acknowledged int) error {
	if stored != acknowledged {
		return fmt.Errorf("%d events are stored after %d were acknowledged", stored, acknowledged)
	}
	return nil
}

// percentile returns the pth percentile of sorted in microseconds, or 0 if sorted is empty.
func percentile(sorted []time.Duration, p int) float64 {
	if len(sorted) == 0 {
		return 0
	}
	return float64(sorted[(len(sorted)-1)*p/100]) / 1e3
}

// cpuSeconds returns the user and system CPU time of this process.
func cpuSeconds() float64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return (time.Duration(u.Utime.Nano()) + time.Duration(u.Stime.Nano())).Seconds()
}

// distribute calls f for each number in [0, n), dividing the numbers among concurrent callers. Each
// caller stops at its first error, and distribute returns the joined errors.
func distribute(n, callers int, f func(caller, n int) error) error {
	errs := make([]error, callers)
	var all sync.WaitGroup
	for caller := range callers {
		all.Go(func() {
			for i := caller; i < n && errs[caller] == nil; i += callers {
				errs[caller] = f(caller, i)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}
