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
	"syscall"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
)

// Point is one size of a growth series.
type Point struct {
	// X is the size.
	X float64 `json:"x"`
	// Cost is the time for one unit of work, in microseconds. Memory is the memory that it
	// keeps, in bytes, or 0 if that is not measured. The row names the unit.
	Cost   float64 `json:"cost_us"`
	Memory float64 `json:"memory_bytes,omitempty"`
	// PerSecond is the throughput in records.
	PerSecond float64 `json:"per_second,omitempty"`
}

// tolerated is the exponent up to which cost counts as constant: a unit of work
// may take 1.6 times as long at a hundred times the size. Caches and trees grow
// with the logarithm, and the machine is noisy.
const tolerated = 0.1

// exponent is the slope of cost over size on logarithmic axes: 0 when a unit of
// work costs the same at any size, 1 when it costs in proportion to it. Points
// without the figure are left out.
func exponent(points []Point, of func(Point) float64) float64 {
	var n, sx, sy, sxx, sxy float64
	for _, p := range points {
		if p.X <= 0 || of(p) <= 0 {
			continue
		}
		x, y := math.Log(p.X), math.Log(of(p))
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

// series is a growth row: one measurement at each of several sizes.
type series struct {
	name string
	// unit is the unit of work for Cost and Memory.
	unit         string
	sizes, large []int
	point        func(ctx context.Context, e *env, x int) (Point, error)
}

func (s series) asTest() test {
	return test{names: []string{s.name}, run: func(ctx context.Context, e *env) ([]Row, error) {
		sizes := s.sizes
		if e.large {
			sizes = append(sizes, s.large...)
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

// row returns the row, which fails if cost or memory grow faster than the work.
func (s series) row(points []Point) Row {
	slope, kept := exponent(points, Point.cost), exponent(points, Point.memory)
	r := Row{Name: s.name, Unit: "exponent", Against: s.unit, Points: points}
	var costs []string
	for _, p := range points {
		at := fmt.Sprintf("%.0f: %s µs", p.X, figure(p.Cost))
		if p.Memory != 0 {
			at += fmt.Sprintf(" %s B", figure(p.Memory))
		}
		costs = append(costs, at)
	}
	r.Note = fmt.Sprintf("cost grows with the power %.2f, memory %.2f; %s", slope, kept, strings.Join(costs, ", "))
	return r.judge(max(slope, kept), atMost(tolerated))
}

func growthTests() []test {
	var tests []test
	for _, s := range []series{
		{
			name: "grow-streams", unit: "append of one record, 4 callers a stream; heap for each stream", large: []int{10_000},
			sizes: []int{1, 10, 100, 1000}, point: streamsPoint,
		},
		{
			name: "grow-consumers", unit: "consumption of one record by all members; heap for each member", large: []int{1000},
			sizes: []int{1, 10, 100}, point: consumersPoint,
		},
	} {
		tests = append(tests, s.asTest())
	}
	return append(tests, test{names: []string{"grow-archive", "grow-archive-window"}, run: growArchiveTest})
}

// grown is how many records are appended or consumed at each size.
const grown = 100_000

func costOf(s sample, units float64) Point {
	return Point{Cost: s.took.Seconds() * 1e6 / units, PerSecond: s.perSecond()}
}

func streamsPoint(ctx context.Context, e *env, streams int) (Point, error) {
	if _, err := e.fresh(ctx); err != nil {
		return Point{}, err
	}
	names := make([]string, streams)
	for i := range names {
		names[i] = "g" + strconv.Itoa(i)
	}
	return e.appendTo(ctx, names, 4*streams)
}

// appendTo has callers append to streams in turn, and measures the cost of one
// record and the heap that each stream keeps.
func (e *env) appendTo(ctx context.Context, names []string, callers int) (Point, error) {
	cfg := fixture.Process{Redis: e.redisConfig()}
	for _, name := range names {
		cfg.Streams = append(cfg.Streams, runtime.StreamConfig{Name: streamOf(name)})
	}
	before := heap()
	rt, err := fixture.Start(ctx, cfg)
	if err != nil {
		return Point{}, err
	}
	defer e.stop(ctx, rt)
	logs := make([]*runtime.Stream, len(names))
	for i, name := range names {
		logs[i] = rt.Stream(streamOf(name))
	}
	each := max(grown/callers, 4)
	s, err := e.timed(each*callers, func() error {
		return inParallel(callers, func(caller int) error {
			log := logs[caller%len(logs)]
			for range each {
				if _, err := log.Append(ctx, fields...); err != nil {
					return err
				}
			}
			return nil
		})
	})
	p := costOf(s, float64(s.records))
	p.Memory = (heap() - before) / float64(len(names))
	return p, err
}

func consumersPoint(ctx context.Context, e *env, members int) (Point, error) {
	name, err := e.fill(ctx, 4*grown)
	if err != nil {
		return Point{}, err
	}
	cfg := fixture.Process{Redis: e.redisConfig()}
	for i := range members {
		cfg.Consumers = append(cfg.Consumers, fixture.Consumer{
			Stream: streamOf(name), Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "c" + strconv.Itoa(i)},
			Handler: func(context.Context, evtlog.Delivery) error { return nil },
		})
	}
	before := heap()
	start := time.Now()
	rt, err := fixture.Start(ctx, cfg)
	if err != nil {
		return Point{}, err
	}
	err = untilAcknowledged(ctx, rt, 4*grown)
	took := time.Since(start)
	p := Point{
		Cost: took.Seconds() * 1e6 / (4 * grown), PerSecond: 4 * grown / took.Seconds(),
		Memory: (heap() - before) / float64(members),
	}
	if err := errors.Join(err, rt.Stop(context.WithoutCancel(ctx))); err != nil {
		return p, err
	}
	return p, e.nothingPending(ctx, name, 4*grown)
}

// heap returns the live heap after two collections, because the first one does not empty
// pools.
func heap() float64 {
	var m goruntime.MemStats
	goruntime.GC()
	goruntime.GC()
	goruntime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// grownWindows is how many windows are read at each size.
const grownWindows = 1000

// growArchiveTest folds into an archive and reads windows of it as it grows.
func growArchiveTest(ctx context.Context, e *env) ([]Row, error) {
	dir, err := e.directory("grow")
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
	folds := series{name: "grow-archive", unit: "fold of one record, 1,000 at a time; bytes of the file for each record"}
	windows := series{name: "grow-archive-window", unit: "window of 100 records at random positions"}
	var folded, read []Point
	for i, size := range sizes {
		have := 0
		if i > 0 {
			have = sizes[i-1]
		}
		f, w, err := growOnce(ctx, e, store, stream, have, size)
		if err != nil {
			return nil, errors.Join(err, store.Close())
		}
		folded = append(folded, f)
		read = append(read, w)
	}
	return []Row{folds.row(folded), windows.row(read)}, store.Close()
}

// archiveSizes returns the numbers of records at which an archive is measured. With large, the
// last one takes up to half of the free disk space.
func archiveSizes(dir string, large bool) ([]int, error) {
	sizes := []int{10_000, 100_000, 1_000_000}
	if !large {
		return sizes, nil
	}
	var fs syscall.Statfs_t
	if err := syscall.Statfs(dir, &fs); err != nil {
		return nil, fmt.Errorf("free space of %s: %w", dir, err)
	}
	const recordBytes = 170
	most := int(fs.Bavail) * int(fs.Bsize) / (2 * recordBytes)
	for next := 10 * sizes[len(sizes)-1]; next <= most; next *= 10 {
		sizes = append(sizes, next)
	}
	return sizes, nil
}

// growOnce brings an archive to a size and measures there.
func growOnce(ctx context.Context, e *env, store *filestore.Store, stream evtlog.StreamName, have, size int) (fold, window Point, err error) {
	const last = 9_000
	if err := foldUpTo(ctx, store, stream, have, size-last, 1000); err != nil {
		return fold, window, err
	}
	s, err := e.timed(last, func() error { return foldUpTo(ctx, store, stream, size-last, size, 1000) })
	if err != nil {
		return fold, window, err
	}
	fold = costOf(s, last)
	info, err := os.Stat(store.Path())
	if err != nil {
		return fold, window, err
	}
	fold.X, fold.Memory = float64(size), float64(info.Size())/float64(size)
	// The first read of a page costs a page fault at any size, so it is not measured.
	for _, err := range store.Read(ctx, stream, archive.Range{}) {
		if err != nil {
			return fold, window, err
		}
	}
	at := 0
	s, err = e.called(grownWindows, 1, func() error {
		// A step that is coprime to the size goes over all of it.
		at = (at + 7919*31) % (size - windowRecords)
		return readArchived(ctx, store, stream, at+1)
	})
	window = Point{X: float64(size), Cost: s.p50, PerSecond: s.perSecond()}
	return fold, window, err
}

func readArchived(ctx context.Context, store *filestore.Store, stream evtlog.StreamName, from int) error {
	n := 0
	for _, err := range store.Read(ctx, stream, archive.Range{After: recordID(from), To: recordID(from + windowRecords)}) {
		if err != nil {
			return err
		}
		n++
	}
	return exactly(n, windowRecords, nil)
}
