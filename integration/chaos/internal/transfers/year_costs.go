package transfers

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"
)

// maxGrowth limits a cost of month 12, as a multiple of that cost in month 2.
const maxGrowth = 1.5

// The space that a retained record or a tombstone may take, in one archive and the bucket together. A batch of
// removals stores three blocks, which here serve only two tombstones.
const bytesPerRecord, bytesPerTombstone = 100, 1200

// quantity is something that the year measures.
type quantity struct {
	name string
	// steady is true if maxGrowth applies. It does not apply to elapsed times, which depend on the machine's other work.
	steady bool
}

var (
	heapSize    = quantity{name: "memory: live heap of the workers, kB", steady: true}
	redisKeys   = quantity{name: "memory: Redis keys", steady: true}
	archiveSize = quantity{name: "disk: one archive, kB"}
	bucketSize  = quantity{name: "disk: bucket, kB"}
	retained    = quantity{name: "log: retained records"}
	tombstones  = quantity{name: "log: tombstones"}
	liveKeys    = quantity{name: "log: live entities"}
)

// costs contains the samples of one month.
type costs map[quantity][]float64

func (c costs) add(q quantity, sample float64) { c[q] = append(c[q], sample) }

func (c costs) of(q quantity) float64 { return lowerMedian(c[q]) }

func lowerMedian(samples []float64) float64 {
	return slices.Sorted(slices.Values(samples))[(len(samples)-1)/2]
}

// ratio divides each late sample by the early sample that was taken just before, and returns the lower median.
func (q quantity) ratio(early, late costs) float64 {
	var ratios []float64
	for i, sample := range late[q] {
		ratios = append(ratios, sample/early[q][i])
	}
	return lowerMedian(ratios)
}

func (c costs) quantities() []quantity {
	return slices.SortedFunc(maps.Keys(c), func(a, b quantity) int { return strings.Compare(a.name, b.name) })
}

func tabulate(early, late costs) string {
	var table strings.Builder
	fmt.Fprintf(&table, "  %-40s %9s %9s %6s\n", "", "month 2", "month 12", "ratio")
	for _, q := range early.quantities() {
		fmt.Fprintf(&table, "  %-40s %9.1f %9.1f %6.2f\n", q.name, early.of(q), late.of(q), q.ratio(early, late))
	}
	return table.String()
}

func checkCosts(early, late costs) error {
	for _, q := range early.quantities() {
		if ratio := q.ratio(early, late); q.steady && ratio > maxGrowth {
			return violation(CostsSteady, "%s has grown by a factor of %.2f", q.name, ratio)
		}
	}
	growth := func(q quantity) float64 { return late.of(q) - early.of(q) }
	allowed := (growth(retained)*bytesPerRecord + growth(tombstones)*bytesPerTombstone) / 1000
	if grown := growth(archiveSize) + growth(bucketSize); grown > allowed {
		return violation(DiskBounded, "it has grown by %.0f kB, want at most %.0f kB", grown, allowed)
	}
	return nil
}

// compareCosts measures month 12 alternately with month 2 of a second bank that has the same seed. Samples from
// this bank's own month 2 would be minutes old, and the speed of a shared machine can double in that time.
func (y *year) compareCosts(ctx context.Context) error {
	const daysOlder = 43 * 7 // whole weeks, so that both banks are measured equally long after a deployment
	cfg := y.cfg
	cfg.Dir = filepath.Join(cfg.Dir, "young")
	young := newYear(cfg, y.abort, y.log.With("bank", "young"))
	defer func() { young.stop() }() // begin replaces the deployment
	steps := []step{young.begin}
	for _, d := range []int{39, 46, 53, 60} {
		steps = append(steps, young.liveUntil(d), y.liveUntil(d+daysOlder), measure(young, y))
	}
	if err := inOrder(ctx, steps...); err != nil {
		return err
	}
	y.result.Costs = tabulate(young.costs, y.costs)
	return checkCosts(young.costs, y.costs)
}

// measure takes each sample of the given banks in turn.
func measure(banks ...*year) step {
	const commandSamples = 5
	var sizes, restarts, commands []step
	for _, y := range banks {
		sizes = append(sizes, y.sampleSizes)
		restarts = append(restarts, y.sampleRestart)
		commands = append(commands, y.sampleCommands)
	}
	steps := slices.Concat(sizes, restarts, slices.Repeat(commands, commandSamples))
	return func(ctx context.Context) error { return inOrder(ctx, steps...) }
}

// sampleSizes stops the workers, which empties the write-ahead log of a data directory.
func (y *year) sampleSizes(ctx context.Context) error {
	c := y.costs
	heap, err := y.sumOfWorkers(ctx, getHeap)
	if err != nil {
		return err
	}
	c.add(heapSize, heap/1000)
	if err := y.askAll(stopRuntime)(ctx); err != nil {
		return err
	}
	archiveDir := y.job.Dir
	if y.cfg.hasNodes() {
		archiveDir = filepath.Join(y.dir, "node-a")
		keys, err := redis.Int(y.askRedis(ctx, "DBSIZE")) // not bytes, because the default retention keeps every record
		if err != nil {
			return err
		}
		c.add(redisKeys, float64(keys))
	}
	records := 0
	for _, w := range y.model.wallets {
		records += w.records
	}
	c.add(retained, float64(records))
	c.add(tombstones, float64(len(y.model.gone)))
	c.add(liveKeys, float64(len(y.model.wallets)+len(y.model.payments)))
	return errors.Join(c.addFiles(archiveSize, archiveDir, y.bucket()), c.addFiles(bucketSize, y.bucket(), ""))
}

// addFiles adds the size of the files in dir, without those in the subdirectory except. Zeros at the
// end of a file do not count, because an archive file grows by doubling.
func (c costs) addFiles(q quantity, dir, except string) error {
	size := 0
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist): // a temporary file
		case err != nil:
			return err
		case path == except:
			return filepath.SkipDir
		case info.Mode().IsRegular():
			data, _ := os.ReadFile(path) // the file may be temporary too
			size += len(bytes.TrimRight(data, "\x00"))
		}
		return nil
	})
	c.add(q, float64(size)/1000)
	return err
}

// sampleRestart measures the start of all workers, until each account has served a command.
func (y *year) sampleRestart(ctx context.Context) error {
	var stopped, started, loaded usage
	stopped.at = time.Now()
	if err := inOrder(ctx, y.startWorkers, y.askAll(drainGroup), y.note(&started), y.depositToAll, y.note(&loaded)); err != nil {
		return err
	}
	y.costs.addWork("restart", true, stopped, loaded, 1)
	// The accounts never finish, and a load depends on the length of the key's own history.
	y.costs.addWork("load in the restart", false, started, loaded, len(accounts))
	return nil
}

// sampleCommands measures commands for active entities.
func (y *year) sampleCommands(ctx context.Context) error {
	var before, after usage
	if err := inOrder(ctx, y.note(&before), y.depositToAll, y.depositToAll, y.note(&after)); err != nil {
		return err
	}
	y.costs.addWork("command", true, before, after, 2*len(accounts))
	return nil
}

// addWork adds the cost of one of n operations.
func (c costs) addWork(name string, steady bool, before, after usage, n int) {
	c.add(quantity{name: name + ": allocated, kB", steady: steady}, (after.allocated-before.allocated)/1000/float64(n))
	c.add(quantity{name: name + ": CPU time, ms", steady: steady}, (after.cpu-before.cpu).Seconds()*1000/float64(n))
	c.add(quantity{name: name + ": elapsed, ms"}, after.at.Sub(before.at).Seconds()*1000/float64(n))
}

// depositToAll sends one command to each account, one at a time and always through the same worker.
func (y *year) depositToAll(ctx context.Context) error {
	for _, to := range accounts {
		c := y.newDeposit(to)
		var a answer
		if err := y.ask(ctx, y.workers[0], runCommand, arguments{Command: c}, &a); err != nil {
			return err
		}
		y.model.acknowledge(c, a)
	}
	return nil
}

// usage is what all workers have consumed since they started.
type usage struct {
	at        time.Time
	cpu       time.Duration
	allocated float64
}

// note stores the usage so far in u.
func (y *year) note(u *usage) step {
	return func(ctx context.Context) (err error) {
		u.at = time.Now()
		for _, w := range y.workers {
			u.cpu += w.cpuTime()
		}
		u.allocated, err = y.sumOfWorkers(ctx, getAllocated)
		return err
	}
}

func (y *year) sumOfWorkers(ctx context.Context, r request) (sum float64, err error) {
	for _, w := range y.workers {
		var n float64
		if err := w.call(ctx, r, &n); err != nil {
			return 0, err
		}
		sum += n
	}
	return sum, nil
}

// cpuTime reads the statistics of the Linux scheduler, because /proc/PID/stat counts only in steps of 10 ms.
func (p *process) cpuTime() (sum time.Duration) {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", p.pid))
	for _, path := range threads {
		text, _ := os.ReadFile(path) // the thread may have ended
		var nanos int64
		_, _ = fmt.Sscan(string(text), &nanos)
		sum += time.Duration(nanos)
	}
	return sum
}

func allocatedBytes() uint64 {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.TotalAlloc
}

func liveHeapBytes() uint64 {
	runtime.GC()
	runtime.GC() // the second collection empties each sync.Pool
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.HeapAlloc
}
