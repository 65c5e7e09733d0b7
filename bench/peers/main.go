// Command peers does the work of one row with another system, and prints what
// it cost as one JSON object. The bench command builds and runs it; it is a
// module of its own so that the library's requirements name no peer.
//
//	peers [-redis HOST:PORT] [-dir DIR] [-n RECORDS] [-callers N] [-events FILE] [-sync INTERVAL] WORK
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

// job is what the command line asks for.
type job struct {
	redis   string
	dir     string
	stream  string
	records int
	callers int
	// events is a file with a real event in each line.
	events string
	// sync is how often JetStream syncs its files.
	sync string
}

// work is one thing a peer can do. It prepares, measures with timed, and checks
// that the work was done.
type work func(ctx context.Context, j job) (Result, error)

func works() map[string]work {
	return map[string]work{
		"jetstream-consume":    jetstreamConsume,
		"jetstream-idempotent": jetstreamIdempotent,
		"jetstream-iflast":     jetstreamIfLast,
		"jetstream-pipeline":   jetstreamPipeline,
		"jetstream-post":       jetstreamPost,
		"redigo-endtoend":      redigoEndToEnd,
		"watermill-publish":    watermillPublish,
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
	flags.StringVar(&j.redis, "redis", "127.0.0.1:6379", "address of the redis-server")
	flags.StringVar(&j.dir, "dir", os.TempDir(), "directory for files; the caller removes it")
	flags.StringVar(&j.stream, "stream", "peer", "key of the stream, or name of the topic")
	flags.IntVar(&j.records, "n", 10_000, "number of records")
	flags.IntVar(&j.callers, "callers", 1, "number of callers")
	flags.StringVar(&j.events, "events", "", "file with one event in each line")
	flags.StringVar(&j.sync, "sync", "default", "sync_interval of JetStream: default, 1s or always")
	if err := flags.Parse(args); err != nil {
		return err
	}
	switch flags.Arg(0) {
	case "versions":
		return versions(out)
	case "nats-server":
		return serveNATS(j, out)
	}
	do, ok := works()[flags.Arg(0)]
	if !ok {
		return fmt.Errorf("work %q is unknown; use one of %s", flags.Arg(0), strings.Join(slices.Sorted(maps.Keys(works())), ", "))
	}
	result, err := do(ctx, j)
	if err != nil {
		return fmt.Errorf("%s: %w", flags.Arg(0), err)
	}
	return json.NewEncoder(out).Encode(result)
}

// versions prints the module versions that are linked in, as JSON.
func versions(out io.Writer) error {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return fmt.Errorf("this program was built without module information")
	}
	found := map[string]string{}
	for _, m := range info.Deps {
		switch m.Path {
		case "github.com/ThreeDotsLabs/watermill", "github.com/ThreeDotsLabs/watermill-redisstream",
			"github.com/gomodule/redigo", "github.com/nats-io/nats-server/v2", "github.com/nats-io/nats.go", "github.com/redis/go-redis/v9":
			found[m.Path] = m.Version
		}
	}
	return json.NewEncoder(out).Encode(found)
}

// Result is what a piece of work cost. Allocations, bytes and CPU are those of
// this whole process while it ran.
type Result struct {
	Records    int     `json:"records"`
	Seconds    float64 `json:"seconds"`
	P50        float64 `json:"p50_us"`
	P99        float64 `json:"p99_us"`
	Allocs     uint64  `json:"allocs"`
	Bytes      uint64  `json:"bytes"`
	CPUSeconds float64 `json:"cpu_seconds"`
}

// timed measures f, which works on the given number of records and may fill in
// latencies of single calls.
func timed(records int, latencies []time.Duration, f func() error) (Result, error) {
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

// percentile returns a latency of a sorted list in microseconds.
func percentile(sorted []time.Duration, p int) float64 {
	if len(sorted) == 0 {
		return 0
	}
	return float64(sorted[(len(sorted)-1)*p/100]) / 1e3
}

// cpuSeconds is the CPU time this process has used, user and system.
func cpuSeconds() float64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return (time.Duration(u.Utime.Nano()) + time.Duration(u.Stime.Nano())).Seconds()
}

// called runs call records times, divided among the callers, and measures each.
func called(records, callers int, call func() error) (Result, error) {
	each := records / callers
	latencies := make([]time.Duration, each*callers)
	return timed(len(latencies), latencies, func() error {
		errs := make(chan error, callers)
		for c := range callers {
			go func() {
				mine := latencies[c*each : (c+1)*each]
				for i := range mine {
					start := time.Now()
					if err := call(); err != nil {
						errs <- err
						return
					}
					mine[i] = time.Since(start)
				}
				errs <- nil
			}()
		}
		var first error
		for range callers {
			if err := <-errs; err != nil && first == nil {
				first = err
			}
		}
		return first
	})
}

// payload is the record of all rows in one piece, about 120 bytes, for systems
// that have no fields.
var payload = []byte("scored|3f1d8c52-6b0e-4f6f-9c55-52a7a1c0a1de|" + strings.Repeat("0123456789", 4) + "|" + strings.Repeat("x", 32))

// names and values of the record for systems that have fields. The bench command
// appends the same.
var names = []string{"event", "game", "payload"}
var values = []string{"scored", "3f1d8c52-6b0e-4f6f-9c55-52a7a1c0a1de", strings.Repeat("0123456789", 4)}

// shareOut calls f for each number below n, from so many callers at a time. It returns their errors.
func shareOut(n, callers int, f func(caller, n int) error) error {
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
