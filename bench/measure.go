package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A measurement runs a workload once, verifies the outcome, and returns the cost.
type measurement func(ctx context.Context, e *env) (sample, error)

// settled returns m preceded by a flush of the page cache and the release of unused memory, so that
// m does not pay for the files that an earlier measurement wrote or deleted, or inherit its heap.
func settled(m measurement) measurement {
	return func(ctx context.Context, e *env) (sample, error) {
		debug.FreeOSMemory()
		flushPageCache()
		return m(ctx, e)
	}
}

// A comparison defines a row of the report that compares evtlog (product) with a baseline (limit).
// [Row] describes the fields that the two types share.
type comparison struct {
	name, against, unit string
	target              target
	informative         bool
	limit, product      measurement
	// metric extracts the value to compare from a sample. If it is nil, records per second are
	// compared.
	metric func(sample) float64
	// phase selects a later phase from the sample of evtlog. It may be nil.
	phase func(sample) sample
}

func (c comparison) asBenchmark() benchmark {
	return benchmark{names: []string{c.name}, run: func(ctx context.Context, e *env) ([]Row, error) {
		r, err := c.run(ctx, e)
		return []Row{r}, err
	}}
}

func asBenchmarks(comparisons ...comparison) (benchmarks []benchmark) {
	for _, c := range comparisons {
		benchmarks = append(benchmarks, c.asBenchmark())
	}
	return benchmarks
}

// run measures the limit and the product alternately. If there is no limit, the target applies to
// the product's own value.
func (c comparison) run(ctx context.Context, e *env) (Row, error) {
	p := pairing{comparison: c, productSide: &side{measure: c.product}}
	if c.limit != nil {
		p.limitSide = &side{measure: c.limit}
	}
	rows, err := measureInTurn(ctx, e, []pairing{p})
	if err != nil {
		return Row{}, err
	}
	return rows[0], nil
}

// A side wraps a measurement so that it has an identity. Rows that point to the same side share its
// samples.
type side struct{ measure measurement }

// A pairing is a comparison whose measurements can be shared with other rows. productSide and
// limitSide replace the comparison's product and limit. limitSide may be nil.
type pairing struct {
	comparison
	productSide, limitSide *side
}

// combinePairings returns one benchmark for several rows. It measures only the sides that the
// selected rows need.
func combinePairings(pairings ...pairing) benchmark {
	t := benchmark{run: func(ctx context.Context, e *env) ([]Row, error) {
		return measureInTurn(ctx, e, slices.DeleteFunc(slices.Clone(pairings), func(p pairing) bool { return !e.wants(p.name) }))
	}}
	for _, p := range pairings {
		t.names = append(t.names, p.name)
	}
	return t
}

// measureInTurn measures every side once per round and returns a row for each pairing. Alternating
// between the sides makes background load affect them about equally.
func measureInTurn(ctx context.Context, e *env, pairings []pairing) (rows []Row, err error) {
	if e.alone {
		for i := range pairings {
			pairings[i] = pairings[i].withoutLimit()
		}
	}
	samples := map[*side][]sample{}
	for round := range e.rounds() {
		for _, p := range pairings {
			for _, s := range []*side{p.limitSide, p.productSide} {
				if s == nil || len(samples[s]) > round {
					continue
				}
				measured, err := s.measure(ctx, e)
				if err := errors.Join(err, ctx.Err()); err != nil {
					return nil, fmt.Errorf("%s: %w", p.describe(s), err)
				}
				samples[s] = append(samples[s], measured)
			}
		}
	}
	for _, p := range pairings {
		metric := p.metric
		if metric == nil {
			metric = sample.perSecond
		}
		products := slices.Clone(samples[p.productSide])
		if p.phase != nil {
			for i, s := range products {
				products[i] = p.phase(s)
			}
		}
		rows = append(rows, p.row(products, samples[p.limitSide], metric))
	}
	return rows, nil
}

// withoutLimit removes the baseline from p, for the -alone flag. A target that applied to the ratio
// is removed too.
func (p pairing) withoutLimit() pairing {
	if p.limitSide != nil {
		p.limitSide, p.against, p.informative = nil, "", true
	}
	return p
}

func (p pairing) describe(s *side) string {
	if s == p.limitSide {
		return "the limit of " + p.name
	}
	return "evtlog in " + p.name
}

// row summarizes the samples of all rounds. products[i] and limits[i] belong to the same round.
func (c comparison) row(products, limits []sample, metric func(sample) float64) Row {
	r := Row{
		Name: c.name, Against: c.against, Unit: c.unit, Informative: c.informative, Note: products[0].note, Rounds: valuesOf(products, metric),
		Product: medianOf(products, metric), P50: medianOf(products, sample.median), P99: medianOf(products, func(s sample) float64 { return s.p99 }),
		Allocs:    medianOf(products, sample.allocsPerRecord),
		Bytes:     medianOf(products, func(s sample) float64 { return s.perRecord(float64(s.bytes)) }),
		ClientCPU: medianOf(products, func(s sample) float64 { return s.perMillion(s.clientCPU) }),
		ServerCPU: medianOf(products, func(s sample) float64 { return s.perMillion(s.serverCPU) }),
	}
	if r.Unit == "" {
		r.Unit = "records/s"
	}
	if len(limits) == 0 {
		return r.withResult(r.Product, c.target)
	}
	r.Limit, r.LimitP50 = medianOf(limits, metric), medianOf(limits, sample.median)
	r.LimitP99 = medianOf(limits, func(s sample) float64 { return s.p99 })
	r.LimitClientCPU = medianOf(limits, func(s sample) float64 { return s.perMillion(s.clientCPU) })
	r.LimitServerCPU = medianOf(limits, func(s sample) float64 { return s.perMillion(s.serverCPU) })
	r.LimitRounds = valuesOf(limits, metric)
	return r.withResult(median(r.ratios()), c.target)
}

// valuesOf returns a metric of each sample.
func valuesOf(samples []sample, metric func(sample) float64) (values []float64) {
	for _, s := range samples {
		values = append(values, metric(s))
	}
	return values
}

func medianOf(samples []sample, metric func(sample) float64) float64 {
	return median(valuesOf(samples, metric))
}

// A sample is the result of running a measurement once.
type sample struct {
	records int
	elapsed time.Duration
	// p50 and p99 are latencies of single calls in microseconds.
	p50, p99 float64
	// soloP50 is the median latency in a separate phase with one caller (see commandLoad).
	soloP50 float64
	// newKeys is the sample of a separate phase that creates keys, if the commandLoad has that phase.
	newKeys *sample
	// allocs and bytes count the heap allocations of the whole process.
	allocs, bytes uint64
	// clientCPU is the CPU time of the process that ran the workload, and serverCPU is the CPU time
	// that the servers used during the workload.
	clientCPU, serverCPU time.Duration
	note                 string
}

func (s sample) perSecond() float64 { return ratio(float64(s.records), s.elapsed.Seconds()) }

func (s sample) median() float64 { return s.p50 }

func (s sample) allocsPerRecord() float64 { return s.perRecord(float64(s.allocs)) }

func (s sample) perRecord(v float64) float64 {
	if s.records == 0 {
		return 0
	}
	return v / float64(s.records)
}

// perMillion converts cpu to seconds per million records.
func (s sample) perMillion(cpu time.Duration) float64 { return s.perRecord(cpu.Seconds()) * 1e6 }

// percentile returns the pth percentile of sorted in microseconds, or 0 if sorted is empty.
func percentile(sorted []time.Duration, p int) float64 {
	if len(sorted) == 0 {
		return 0
	}
	return float64(sorted[(len(sorted)-1)*p/100]) / 1e3
}

// withLatencies returns s with the percentiles of latencies, which it sorts in place.
func (s sample) withLatencies(latencies []time.Duration) sample {
	slices.Sort(latencies)
	s.p50, s.p99 = percentile(latencies, 50), percentile(latencies, 99)
	return s
}

// measure calls f, which processes the given number of records, and returns its elapsed time, CPU
// time and allocations. With -cpuprofile, each call writes a profile.
func (e *env) measure(records int, f func() error) (s sample, err error) {
	runtime.GC()
	err = withCPUProfile(e.nextProfile(""), func() (err error) {
		s, err = e.cost(records, f)
		return err
	})
	return s, err
}

func (e *env) cost(records int, f func() error) (sample, error) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	server, client, start := e.serverCPU(), ownCPU(), time.Now()
	err := f()
	took := time.Since(start)
	client = ownCPU() - client
	server = e.serverCPU() - server
	runtime.ReadMemStats(&after)
	return sample{
		records: records, elapsed: took, clientCPU: client, serverCPU: server,
		allocs: after.Mallocs - before.Mallocs, bytes: after.TotalAlloc - before.TotalAlloc,
	}, err
}

// inParallel calls f in one goroutine per caller, waits for all of them, and returns the first
// error.
func inParallel(callers int, f func(caller int) error) error {
	errs := make(chan error, callers)
	for i := range callers {
		go func() { errs <- f(i) }()
	}
	var first error
	for range callers {
		if err := <-errs; err != nil && first == nil {
			first = err
		}
	}
	return first
}

// distribute calls f for each number in [0, n), dividing the numbers among concurrent callers. It
// returns the first error.
func distribute(n, callers int, f func(caller, n int) error) error {
	return inParallel(callers, func(caller int) error {
		for i := caller; i < n; i += callers {
			if err := f(caller, i); err != nil {
				return err
			}
		}
		return nil
	})
}

// runJobs runs the jobs concurrently and waits for all of them. If a job fails, runJobs cancels the
// other jobs and returns that job's error.
func runJobs(ctx context.Context, jobs ...func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	return inParallel(len(jobs), func(i int) error {
		if err := jobs[i](ctx); err != nil {
			cancel(err)
			return context.Cause(ctx)
		}
		return nil
	})
}

// measureCalls invokes call records/callers times in each of the concurrent callers, and measures
// every call's latency. To reduce overhead, one clock reading ends a call and starts the next.
func (e *env) measureCalls(records, callers int, call func() error) (sample, error) {
	each := records / callers
	latencies := make([]time.Duration, each*callers)
	s, err := e.measure(len(latencies), func() error {
		return inParallel(callers, func(caller int) error {
			mine := latencies[caller*each : (caller+1)*each]
			last := time.Now()
			for i := range mine {
				if err := call(); err != nil {
					return err
				}
				now := time.Now()
				mine[i], last = now.Sub(last), now
			}
			return nil
		})
	})
	return s.withLatencies(latencies), err
}

// measureFor repeats call in each of the concurrent callers until that caller has spent d.
// The clock stops after finish, which may be nil. If d is zero, nothing is measured.
func (e *env) measureFor(d time.Duration, callers int, call func() error, finish func(calls int) error) (sample, error) {
	if d == 0 {
		return sample{}, nil
	}
	latencies := make([][]time.Duration, callers)
	s, err := e.measure(0, func() error {
		err := inParallel(callers, func(caller int) error {
			last := time.Now()
			end := last.Add(d)
			for last.Before(end) {
				if err := call(); err != nil {
					return err
				}
				now := time.Now()
				latencies[caller] = append(latencies[caller], now.Sub(last))
				last = now
			}
			return nil
		})
		if err != nil {
			return err
		}
		if finish == nil {
			return nil
		}
		return finish(len(slices.Concat(latencies...)))
	})
	all := slices.Concat(latencies...)
	s.records = len(all)
	return s.withLatencies(all), err
}

// serverCPU returns the CPU time of the redis-server with a resolution of 10 ms, or 0 if the time
// cannot be read from /proc.
func (e *env) serverCPU() time.Duration {
	if e.redis == nil {
		return 0
	}
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", e.redis.Process.Pid))
	if err != nil {
		return 0
	}
	cpu, err := parseStat(string(b))
	if err != nil {
		return 0
	}
	return cpu
}

// tick is the unit of /proc/<pid>/stat on every Linux that Go runs on.
const tick = time.Second / 100

// parseStat returns the sum of the user and system time in a /proc/<pid>/stat line. The line
// contains the program's name in parentheses, and that name may itself contain spaces and
// parentheses.
func parseStat(line string) (time.Duration, error) {
	end := strings.LastIndexByte(line, ')')
	if end < 0 {
		return 0, fmt.Errorf("no program name in %q", line)
	}
	// words starts at field 3 of the line. utime and stime are fields 14 and 15.
	words := strings.Fields(line[end+1:])
	if len(words) < 13 {
		return 0, fmt.Errorf("only %d fields behind the name in %q", len(words), line)
	}
	user, err := strconv.ParseInt(words[11], 10, 64)
	if err != nil {
		return 0, fmt.Errorf("user time: %w", err)
	}
	system, err := strconv.ParseInt(words[12], 10, 64)
	if err != nil {
		return 0, fmt.Errorf("system time: %w", err)
	}
	return time.Duration(user+system) * tick, nil
}
