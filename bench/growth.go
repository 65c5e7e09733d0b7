package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	goruntime "runtime"
	"strconv"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/diskspace"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

// Point is the result of a growth benchmark at one size.
type Point struct {
	// X is the size, such as the number of streams.
	X float64 `json:"x"`
	// Cost is the time for one unit of work, in microseconds. Row.Against describes the unit.
	Cost float64 `json:"cost_us"`
	// Memory is the heap or file space per unit of X, in bytes, or 0 if it was not measured.
	Memory float64 `json:"memory_bytes,omitempty"`
	// PerSecond is the throughput in records or reads per second.
	PerSecond float64 `json:"per_second,omitempty"`
}

// maxExponent is the highest growth exponent that counts as constant cost. It allows 1.6 times the
// cost at 100 times the size, which leaves room for logarithmic growth and for noise.
const maxExponent = 0.1

// exponent returns the least-squares slope of a metric against size on logarithmic axes. The slope
// is 0 if the metric is constant, and 1 if it is proportional to the size. Points without a
// positive value are ignored.
func exponent(points []Point, metric func(Point) float64) float64 {
	var n, sx, sy, sxx, sxy float64
	for _, p := range points {
		if p.X <= 0 || metric(p) <= 0 {
			continue
		}
		x, y := math.Log(p.X), math.Log(metric(p))
		n++
		sx += x
		sy += y
		sxx += x * x
		sxy += x * y
	}
	if d := n*sxx - sx*sx; d > 0 {
		return (n*sxy - sx*sy) / d
	}
	return 0
}

func (p Point) cost() float64   { return p.Cost }
func (p Point) memory() float64 { return p.Memory }

// A series is a growth benchmark. It repeats one measurement at increasing sizes, to
// show that the cost of a unit of work stays constant.
type series struct {
	name string
	// unit is the unit of work for Cost and Memory.
	unit              string
	sizes, largeSizes []int
	point             func(ctx context.Context, e *env, x int) (Point, error)
}

func (s series) asBenchmark() benchmark {
	return benchmark{names: []string{s.name}, run: func(ctx context.Context, e *env) ([]Row, error) {
		sizes := s.sizes
		if e.large {
			sizes = append(sizes, s.largeSizes...)
		}
		var points []Point
		for _, x := range sizes {
			p, err := s.point(ctx, e, x)
			if err != nil {
				return nil, fmt.Errorf("at %d: %w", x, err)
			}
			p.X = float64(x)
			points = append(points, p)
		}
		return []Row{s.row(points)}, nil
	}}
}

// row summarizes the points. The row misses its target if the exponent of either time or memory
// exceeds maxExponent.
func (s series) row(points []Point) Row {
	slope, kept := exponent(points, Point.cost), exponent(points, Point.memory)
	r := Row{Name: s.name, Unit: "exponent", Against: s.unit, Points: points}
	var costs []string
	for _, p := range points {
		at := fmt.Sprintf("%.0f: %s µs", p.X, formatNumber(p.Cost))
		if p.Memory != 0 {
			at += fmt.Sprintf(" %s B", formatNumber(p.Memory))
		}
		costs = append(costs, at)
	}
	r.Note = fmt.Sprintf("cost grows with the power %.2f, memory %.2f; %s", slope, kept, strings.Join(costs, ", "))
	return r.withResult(max(slope, kept), atMost(maxExponent))
}

func growthBenchmarks() []benchmark {
	var benchmarks []benchmark
	for _, s := range []series{
		{
			name: "grow-streams", unit: "append of one record, 4 callers a stream; heap for each stream", largeSizes: []int{10_000},
			sizes: []int{1, 10, 100, 1000}, point: streamsPoint,
		},
		{
			name: "grow-consumers", unit: "consumption of one record by all consumers; heap for each consumer", largeSizes: []int{1000},
			sizes: []int{1, 10, 100}, point: consumersPoint,
		},
	} {
		benchmarks = append(benchmarks, s.asBenchmark())
	}
	return append(benchmarks, benchmark{names: []string{"grow-archive", "grow-archive-window"}, run: runArchiveGrowth})
}

// growthRecords is the base number of records that are appended or consumed at each size.
const growthRecords = 100_000

func costOf(s sample, units float64) Point {
	return Point{Cost: s.elapsed.Seconds() * 1e6 / units, PerSecond: s.perSecond()}
}

func streamsPoint(ctx context.Context, e *env, streams int) (Point, error) {
	if _, err := e.resetRedis(ctx); err != nil {
		return Point{}, err
	}
	names := make([]string, streams)
	for i := range names {
		names[i] = "g" + strconv.Itoa(i)
	}
	return e.appendTo(ctx, names, 4*streams)
}

// appendTo distributes concurrent callers evenly over the named streams, and measures the time per
// appended record and the heap per stream.
func (e *env) appendTo(ctx context.Context, names []string, callers int) (Point, error) {
	cfg := fixture.Process{Redis: e.redisConfig()}
	for _, name := range names {
		cfg.Streams = append(cfg.Streams, runtime.StreamConfig{Name: streamOf(name)})
	}
	before := heapInUse()
	rt, err := fixture.Start(ctx, cfg)
	if err != nil {
		return Point{}, err
	}
	defer e.stop(ctx, rt)
	logs := make([]*runtime.Stream, len(names))
	for i, name := range names {
		logs[i] = rt.Stream(streamOf(name))
	}
	each := max(growthRecords/callers, 4)
	s, err := e.measure(each*callers, func() error {
		return inParallel(callers, func(caller int) error {
			log := logs[caller%len(logs)]
			for range each {
				if _, err := log.Append(ctx, smallRecord...); err != nil {
					return err
				}
			}
			return nil
		})
	})
	p := costOf(s, float64(s.records))
	p.Memory = (heapInUse() - before) / float64(len(names))
	return p, err
}

func consumersPoint(ctx context.Context, e *env, consumers int) (Point, error) {
	name, err := e.fill(ctx, 4*growthRecords)
	if err != nil {
		return Point{}, err
	}
	cfg := fixture.Process{Redis: e.redisConfig()}
	for i := range consumers {
		cfg.Consumers = append(cfg.Consumers, fixture.Consumer{
			Stream: streamOf(name), Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "c" + strconv.Itoa(i)},
			Handler: func(context.Context, evtlog.Delivery) error { return nil },
		})
	}
	before := heapInUse()
	start := time.Now()
	rt, err := fixture.Start(ctx, cfg)
	if err != nil {
		return Point{}, err
	}
	err = waitForAcks(ctx, rt, 4*growthRecords)
	took := time.Since(start)
	p := Point{
		Cost: took.Seconds() * 1e6 / (4 * growthRecords), PerSecond: 4 * growthRecords / took.Seconds(),
		Memory: (heapInUse() - before) / float64(consumers),
	}
	if err := errors.Join(err, rt.Stop(context.WithoutCancel(ctx))); err != nil {
		return p, err
	}
	return p, e.checkNothingPending(ctx, name, 4*growthRecords)
}

// heapInUse returns the size of the reachable heap in bytes. It collects garbage twice, because
// objects in a sync.Pool survive one collection.
func heapInUse() float64 {
	var m goruntime.MemStats
	goruntime.GC()
	goruntime.GC()
	goruntime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// At each archive size, growthWindows ranges of windowRecords records are read.
const growthWindows, windowRecords = 1000, 100

// runArchiveGrowth measures appends to an archive file, and short range reads, as the file grows.
func runArchiveGrowth(ctx context.Context, e *env) ([]Row, error) {
	dir, err := e.makeDir("grow")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	store, err := filestore.Open(dir + "/archive.db")
	if err != nil {
		return nil, err
	}
	sizes, err := archiveSizes(dir, e.large)
	if err != nil {
		return nil, errors.Join(err, store.Close())
	}
	stream := streamOf("grow")
	writes := series{name: "grow-archive", unit: "archiving of one record, 1,000 at a time; bytes of the file for each record"}
	windows := series{name: "grow-archive-window", unit: "window of 100 records at random positions"}
	var writePoints, readPoints []Point
	for i, size := range sizes {
		have := 0
		if i > 0 {
			have = sizes[i-1]
		}
		f, w, err := growAndMeasure(ctx, e, store, stream, have, size)
		if err != nil {
			return nil, errors.Join(err, store.Close())
		}
		writePoints = append(writePoints, f)
		readPoints = append(readPoints, w)
	}
	return []Row{writes.row(writePoints), windows.row(readPoints)}, store.Close()
}

// archiveSizes returns the record counts at which the archive is measured. If large is set, it adds
// every power of ten that is estimated to fit into half of the free disk space.
func archiveSizes(dir string, large bool) ([]int, error) {
	sizes := []int{10_000, 100_000, 1_000_000}
	if !large {
		return sizes, nil
	}
	space, err := diskspace.Of(dir)
	if err != nil {
		return nil, err
	}
	const recordBytes = 170
	most := int(space.Free) / (2 * recordBytes)
	for next := 10 * sizes[len(sizes)-1]; next <= most; next *= 10 {
		sizes = append(sizes, next)
	}
	return sizes, nil
}

// growAndMeasure extends the archive from have to size records. It measures the last appends, and
// then range reads at scattered positions.
func growAndMeasure(ctx context.Context, e *env, store *filestore.Store, stream evtlog.StreamName, have, size int) (write, window Point, err error) {
	const last = 9_000
	extend := func(from, to int) error {
		return errors.Join(extendArchive(ctx, store, stream, from, to, 1000), store.Checkpoint())
	}
	if err := extend(have, size-last); err != nil {
		return write, window, err
	}
	s, err := e.measure(last, func() error { return extend(size-last, size) })
	if err != nil {
		return write, window, err
	}
	write = costOf(s, last)
	info, err := os.Stat(store.Path())
	if err != nil {
		return write, window, err
	}
	write.X, write.Memory = float64(size), float64(info.Size())/float64(size)
	// Read everything once, so that the measurement excludes the page faults of a first access.
	for _, err := range store.Read(ctx, stream, archive.Range{}) {
		if err != nil {
			return write, window, err
		}
	}
	at := 0
	s, err = e.measureCalls(growthWindows, 1, func() error {
		// A large step scatters the reads over the whole archive.
		at = (at + 7919*31) % (size - windowRecords)
		return readArchived(ctx, store, stream, at+1)
	})
	window = Point{X: float64(size), Cost: s.p50, PerSecond: s.perSecond()}
	return write, window, err
}

func readArchived(ctx context.Context, store *filestore.Store, stream evtlog.StreamName, from int) error {
	n := 0
	for _, err := range store.Read(ctx, stream, archive.Range{After: recordID(from), To: recordID(from + windowRecords)}) {
		if err != nil {
			return err
		}
		n++
	}
	return checkCount(n, windowRecords, nil)
}
