package transfers

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog/internal/testing/sharedclock"
)

// YearResult describes what happened in a simulated year.
type YearResult struct {
	Incidents int
	// Counts counts days, deployments, retries and so on, by name.
	Counts map[string]int
	// Costs is a table that compares months 2 and 12. It is empty unless the run has measured both.
	Costs string
}

// The calendar counts only days with traffic, so outages make the year longer.
const (
	daysPerYear = 365
	// Incidents happen between the two months that are measured, and each kind happens once in each round.
	firstIncidentDay, rounds, daysPerRound = 62, 4, 66
)

// year simulates the life of one bank.
type year struct {
	*deployment
	random *rand.Rand
	log    *slog.Logger
	result YearResult
	model  model
	costs  costs

	// today is the number of days with traffic so far, and ahead is the offset of the simulated time.
	today int
	ahead time.Duration
	// running contains the release of each worker. The job contains the release that is being rolled out.
	running []release
	newest  release
	// guests are the accounts that incidents have opened in order to erase them.
	guests   []account
	requests int
}

// RunYear simulates cfg.Days days of one seed, or as many as the selected incidents need. It stops at the
// first broken rule, with an error that wraps a [*ViolationError].
func RunYear(ctx context.Context, cfg Config) (YearResult, error) {
	log, err := os.Create(filepath.Join(cfg.Dir, "faults.log"))
	if err != nil {
		return YearResult{}, err
	}
	defer log.Close()
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	y := newYear(cfg, abort, slog.New(slog.NewTextHandler(log, nil)))
	err = y.run(ctx)
	if err != nil {
		err = fmt.Errorf("day %d: %w", y.today, err)
		_ = y.tellWorkers(ctx, logStacks) // a worker may be down
	}
	y.stop()
	y.result.Counts["days"], y.result.Counts["removals"] = y.today, len(y.model.gone)-y.result.Counts["erasures"]
	if ctx.Err() != nil {
		return y.result, context.Cause(ctx)
	}
	return y.result, err
}

func newYear(cfg Config, abort context.CancelCauseFunc, log *slog.Logger) *year {
	// The two settings of Go save CPU time, because the processes have small heaps and mostly wait for each other.
	cfg.Env = slices.Concat(cfg.Env, []string{sharedclock.Env + "=" + cfg.clockFile(), "GOMAXPROCS=1", "GOGC=400"})
	return &year{
		deployment: &deployment{cfg: cfg, abort: abort, job: job{Release: 1}}, newest: 1, model: newModel(), costs: costs{},
		random: rand.New(rand.NewPCG(cfg.Seed, 0)), log: log, result: YearResult{Counts: map[string]int{}},
	}
}

func (c Config) clockFile() string { return filepath.Join(c.Dir, "clock") }

func (c Config) isWholeYear() bool { return c.Days >= daysPerYear }

// step is a part of the simulation.
type step = func(context.Context) error

// inOrder runs steps until one fails.
func inOrder(ctx context.Context, steps ...step) error {
	for _, s := range steps {
		if err := s(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (y *year) run(ctx context.Context) error {
	if !y.cfg.isWholeYear() { // measure once, so that every change runs that code too
		return inOrder(ctx, y.begin, y.liveFor(3), y.causeIncidents(0), y.liveUntil(y.cfg.Days), measure(y), y.auditAll)
	}
	steps := []step{y.begin}
	for round := range rounds {
		steps = append(steps, y.liveUntil(firstIncidentDay+round*daysPerRound), y.causeIncidents(round))
	}
	return inOrder(ctx, append(steps, y.compareCosts, y.liveUntil(y.cfg.Days), y.auditAll)...)
}

// begin starts the clock and the first deployment.
func (y *year) begin(ctx context.Context) error {
	if err := os.MkdirAll(y.cfg.Dir, 0o700); err != nil {
		return err
	}
	if err := y.skip(0); err != nil {
		return err
	}
	return y.install(ctx, savedState{})
}

// install replaces the deployment with a new one, in which all workers run the same release.
func (y *year) install(ctx context.Context, from savedState) error {
	y.stop()
	dir := filepath.Join(y.cfg.Dir, fmt.Sprint("deployment-", y.result.Counts["restores"]+1))
	y.deployment = &deployment{cfg: y.cfg, abort: y.abort, dir: dir, job: job{Release: y.job.Release}}
	err := y.start(ctx, from)
	y.running = slices.Repeat([]release{y.job.Release}, len(y.workers))
	return err
}

func (y *year) now() time.Time { return time.Now().Add(y.ahead) }

// skip advances the simulated time. Running workers notice that only at the next syncClock.
func (y *year) skip(d time.Duration) error {
	y.ahead += d
	return sharedclock.Set(y.cfg.clockFile(), y.ahead)
}

func (y *year) liveFor(days int) step {
	return func(ctx context.Context) error { return y.liveUntil(y.today + days)(ctx) }
}

func (y *year) liveUntil(last int) step {
	return func(ctx context.Context) error {
		for y.today < last {
			y.today++
			y.log.Info("day", "number", y.today, "releases", y.running, "payments", len(y.model.payments))
			if err := inOrder(ctx, y.rollOut, y.passNight, y.sendTraffic, y.retryUnblocked, y.audit, y.askAny(upload)); err != nil {
				return err
			}
		}
		return nil
	}
}

func (y *year) passNight(ctx context.Context) error {
	if err := y.skip(day); err != nil {
		return err
	}
	return y.askAll(syncClock)(ctx)
}

// overlapDays is how long two workers run different releases.
const overlapDays = 2

// rollOut begins a deployment or a rollback once a week, and twice as often in a shorter run.
func (y *year) rollOut(ctx context.Context) error {
	period := 4
	if y.cfg.isWholeYear() {
		period = 7
	}
	switch y.today % period {
	case 0:
		y.chooseRelease()
		return y.upgrade(ctx, y.random.IntN(len(y.workers)))
	case overlapDays:
		if old := slices.IndexFunc(y.running, func(r release) bool { return r != y.job.Release }); old >= 0 {
			return y.upgrade(ctx, old)
		}
	}
	return nil
}

func (y *year) chooseRelease() {
	mayRollBack := y.job.Release == y.newest && y.newest > 1
	if mayRollBack && (y.result.Counts["rollbacks"] == 0 || y.random.IntN(3) == 0) {
		y.job.Release--
		y.result.Counts["rollbacks"]++
		return
	}
	y.job.Release++
	y.newest = max(y.newest, y.job.Release)
	y.result.Counts["deployments"]++
}

// upgrade restarts a worker with the current job. One of four workers is killed without a clean stop.
func (y *year) upgrade(ctx context.Context, worker int) error {
	if y.random.IntN(4) > 0 {
		if err := y.workers[worker].call(ctx, stopRuntime, nil); err != nil {
			return err
		}
	}
	y.running[worker] = y.job.Release
	return y.reconfigure(ctx, y.workers[worker])
}

// ask repeats a request until it succeeds, as a client would while Redis or the archive recovers.
func (y *year) ask(ctx context.Context, w *process, r request, args arguments, result any) error {
	return y.eventually(ctx, func(ctx context.Context) error { return w.callWith(ctx, r, args, result) })
}

// eventually repeats a step until it succeeds, for as long as patience.
func (y *year) eventually(ctx context.Context, s step) error {
	for began := time.Now(); ; pause(ctx, max(time.Since(began)/4, 20*time.Millisecond)) {
		err := s(ctx)
		if err == nil || ctx.Err() != nil || time.Since(began) > patience {
			return err
		}
		y.log.Info("waiting", "reason", err)
	}
}

func (y *year) anyWorker() *process { return y.workers[y.random.IntN(len(y.workers))] }

func (y *year) askAny(r request) step {
	return func(ctx context.Context) error { return y.ask(ctx, y.anyWorker(), r, arguments{}, nil) }
}

func (y *year) askAll(r request) step {
	return func(ctx context.Context) error {
		return concurrently(len(y.workers), func(i int) error { return y.ask(ctx, y.workers[i], r, arguments{}, nil) })
	}
}

func concurrently(n int, run func(i int) error) error {
	errs := make([]error, n)
	var running sync.WaitGroup
	for i := range n {
		running.Go(func() { errs[i] = run(i) })
	}
	running.Wait()
	return errors.Join(errs...)
}
