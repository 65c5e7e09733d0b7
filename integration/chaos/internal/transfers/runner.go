package transfers

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"
)

// Config describes the run of one seed.
type Config struct {
	// Seed determines the deployment, the durability and the order of the faults.
	Seed uint64
	// Duration is how long faults are injected. Every selected fault occurs at least once, even if that takes longer.
	Duration time.Duration
	// Faults selects the faults whose names contain one of its comma-separated texts. "" selects all.
	Faults string
	// Dir is an empty directory for the data and the logs.
	Dir string
	// Worker is the path of a program that calls [RunWorker], and Command is the path of the evtlog command.
	Worker, Command string
	// Env is added to the environment of the workers, archive nodes, backups and restores.
	Env []string
	// Days is the number of days with traffic that [RunYear] simulates, and must be zero for [Run].
	Days int
	// ClockLibrary is the path of the library with which RunYear moves the clock of Redis.
	ClockLibrary string
}

func (c Config) hasNodes() bool { return c.Seed%2 == 0 }

func (c Config) commit() bool { return c.Seed%4 < 2 || c.Days > 0 }

// Plan describes the deployment and the durability of the seed.
func (c Config) Plan() string {
	plan := "data directory"
	if c.hasNodes() {
		plan = "two processes, archive nodes"
	}
	if c.commit() {
		plan += ", Commit"
	}
	return plan
}

// Result counts what happened in a run.
type Result struct {
	Faults, Restores int
	// Transfers is the number of transfers in the final log.
	Transfers int
	// Rewound is the number of records over which seeks moved the group back.
	Rewound int64
}

const (
	// patience is how long unfinished transfers may make no progress. It exceeds the leases of a killed process.
	patience = 45 * time.Second
	// auditInterval is the pause between two reads of the ledger while the runner waits.
	auditInterval = 200 * time.Millisecond
)

type runner struct {
	*deployment
	random *rand.Rand
	log    *slog.Logger
	// ledger is the result of the latest audit.
	ledger ledger
	result Result
}

// Run runs one seed. It stops at the first broken rule, with an error that wraps a [*ViolationError].
func Run(ctx context.Context, cfg Config) (Result, error) {
	if len(cfg.faults()) == 0 {
		return Result{}, fmt.Errorf("no fault of this seed matches %q; use other names, or an even seed", cfg.Faults)
	}
	log, err := os.Create(filepath.Join(cfg.Dir, "faults.log"))
	if err != nil {
		return Result{}, err
	}
	defer log.Close()
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	r := &runner{deployment: &deployment{cfg: cfg, abort: abort}, random: rand.New(rand.NewPCG(cfg.Seed, 0)), log: slog.New(slog.NewTextHandler(log, nil))}
	err = r.run(ctx)
	if err != nil {
		_ = r.tellWorkers(ctx, logStacks) // a worker may be down
	}
	r.stop()
	r.result.Transfers = len(r.ledger.Transfers)
	if ctx.Err() != nil {
		return r.result, context.Cause(ctx)
	}
	return r.result, err
}

func (r *runner) run(ctx context.Context) error {
	if err := r.deploy(ctx, savedState{}); err != nil {
		return err
	}
	round := r.cfg.faults()
	for end := time.Now().Add(r.cfg.Duration); r.result.Faults < len(round) || time.Now().Before(end); r.result.Faults++ {
		next := r.result.Faults % len(round)
		if next == 0 {
			r.random.Shuffle(len(round), func(i, j int) { round[i], round[j] = round[j], round[i] })
		}
		if err := r.awaitTraffic(ctx); err != nil {
			return err
		}
		r.log.Info(round[next].name, "transfers", len(r.ledger.Transfers), "postings", len(r.ledger.Postings))
		if err := round[next].inject(r, ctx); err != nil {
			return fmt.Errorf("%s: %w", round[next].name, err)
		}
	}
	r.log.Info("final check")
	return r.finish(ctx)
}

// deploy starts a deployment in a new directory.
func (r *runner) deploy(ctx context.Context, from savedState) error {
	r.deployment = &deployment{cfg: r.cfg, abort: r.abort, dir: filepath.Join(r.cfg.Dir, fmt.Sprint("deployment-", r.result.Restores+1))}
	return r.start(ctx, from)
}

// finish waits for all transfers, redelivers them once more, and checks the balances in every worker.
func (r *runner) finish(ctx context.Context) error {
	if err := r.awaitTraffic(ctx); err != nil {
		return err
	}
	if err := r.tellWorkers(ctx, stopOrdering); err != nil {
		return err
	}
	if err := r.seek(ctx); err != nil {
		return err
	}
	if err := r.tellWorkers(ctx, drainGroup); err != nil {
		return err
	}
	if err := r.awaitBooked(ctx); err != nil {
		return err
	}
	for _, w := range r.workers {
		var balances map[string]int
		if err := w.call(ctx, getBalances, &balances); err != nil {
			return err
		}
		if err := r.ledger.checkBalances(balances); err != nil {
			return err
		}
	}
	return nil
}

// audit reads the ledger, and applies the rules that hold at every instant.
func (r *runner) audit(ctx context.Context) error {
	acknowledged, err := r.acknowledged()
	if err != nil {
		return err
	}
	var current ledger
	if err := r.workers[0].call(ctx, getLedger, &current); err != nil {
		return err
	}
	r.ledger = current
	return current.checkSafe(acknowledged)
}

// awaitTraffic waits for a random number of new postings, so that the next fault interrupts work in progress.
func (r *runner) awaitTraffic(ctx context.Context) error {
	if err := r.audit(ctx); err != nil {
		return err
	}
	want := len(r.ledger.Postings) + 1 + r.random.IntN(100)
	return r.auditUntilDone(ctx, func() int { return want - len(r.ledger.Postings) })
}

// awaitBooked waits until the transfers that were ordered before the call are finished.
func (r *runner) awaitBooked(ctx context.Context) error {
	now := time.Now().UnixMilli()
	return r.auditUntilDone(ctx, func() int { return len(r.ledger.unfinished(now)) })
}

// auditUntilDone audits until no work remains. It fails if the amount stays the same for longer than patience.
func (r *runner) auditUntilDone(ctx context.Context, remaining func() int) error {
	previous, changed := math.MaxInt, time.Now()
	for time.Since(changed) < patience {
		if err := r.audit(ctx); err != nil {
			return err
		}
		n := remaining()
		if n <= 0 {
			return nil
		}
		if n != previous {
			previous, changed = n, time.Now()
		}
		pause(ctx, auditInterval)
	}
	stuck := r.ledger.unfinished(changed.Add(patience / 2).UnixMilli())
	if len(stuck) == 0 {
		return fmt.Errorf("no transfer was ordered for %s", patience)
	}
	return fmt.Errorf("%d transfers are stuck: %w", len(stuck), stuck[0])
}
