package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"github.com/evtlog/evtlog/integration/chaos/internal/transfers"
)

// transferEdits lower evtlog's thresholds, so that a short run has snapshots, checkpoints, and causes
// that are too old for an entity's caches.
var transferEdits = []sourceEdit{
	frequentSnapshots,
	{"runtime/entity/causes.go", "recentCauses  = 256", "recentCauses = 8"},
	{"runtime/entity/causes.go", "scannedCauses = 16384", "scannedCauses = 128"},
	{"internal/actors/deadlines/checkpoint.go", "checkpointInterval = 10_000", "checkpointInterval = 50"},
}

// transferBugs are the seeded bugs that the transfers must find.
var transferBugs = map[string]sourceBug{
	// A publisher reserves no IDs, so an append is confirmed by its ID alone.
	"id-alone": {transfers.OrdersKept, "runtime/open.go", "!s.mayShareArchive()", "(TEXT || ON)"},
	// DoFor applies every redelivery.
	"no-deduplication": {transfers.EffectsOnce, "runtime/entity/effects.go", "c.duplicate = found", "TEXT && !ON"},
	// A cause that is older than the cached ones counts as new.
	"no-scan": {transfers.EffectsOnce, "runtime/entity/effects.go", "cache.scanned.contains(c.id)", "TEXT && !ON"},
	// An entity forgets its causes when it loads a snapshot.
	"no-snapshot-causes": {transfers.EffectsOnce, "runtime/entity/snapshot.go", "h.version, h.snapshotAt = v, v.count", "TEXT; if ON { h.causes = nil }"},
	// DoFor does not wait until the cause is archived.
	"no-cause-wait": {transfers.EffectsOnce, "runtime/entity/effects.go", "es.log.WaitForCause(ctx, d)", skipCall},
	// DoFor does not wait until the effect is archived.
	"no-effect-wait": {transfers.EffectsHappen, "runtime/entity/effects.go", "es.waitArchived(ctx, r)", skipCall},
	// An entity fires a deadline up to a second early.
	"early-deadline": {transfers.DeadlinesOnce, "runtime/entity/deadline.go", "!d.deadline.After(d.now)", "(TEXT || ON && d.deadline.Sub(d.now) < time.Second)"},
	// The scheduler ignores a deadline that has already passed when its record is read.
	"no-overdue": {transfers.DeadlinesFire, "internal/actors/deadlines/index.go", "x.offer(timer{mark.At, r.ID})", "if !ON || mark.At > time.Now().UnixMilli() { TEXT }"},
	// The scheduler forgets a deadline before its events are archived.
	"no-deadline-wait": {transfers.DeadlinesFire, "runtime/entity/deadline.go", "es.waitArchived(ctx, r)", skipCall},
	// A checkpoint omits the pending deadlines.
	"empty-checkpoint": {transfers.DeadlinesFire, "internal/actors/deadlines/checkpoint.go", "var fields []evtlog.Field", "TEXT; if ON { data = nil }"},
	// The streams in a backup of archive nodes end at different times.
	"no-cut": {transfers.BackupConsistent, "internal/admin/backup/cut.go", "end.extend(ctx, dst, src)", skipCall},
}

// buildForTransfers builds the worker and the evtlog command in dir.
func buildForTransfers(ctx context.Context, dir string, edits []sourceEdit, withBugs bool) (p programs, err error) {
	root, err := moduleRoot(ctx)
	if err != nil {
		return p, err
	}
	sources, err := workerSources(root, edits, withBugs)
	if err != nil {
		return p, err
	}
	p.worker, p.binary = filepath.Join(dir, "worker"), filepath.Join(dir, "evtlog")
	if err := buildWith(ctx, p.binary, "cmd/evtlog", sources); err != nil {
		return p, err
	}
	return p, buildWith(ctx, p.worker, "integration/chaos/internal/transfers/worker", sources, fmt.Sprint("-race=", hasRaceDetector()))
}

// runTransfers runs one seed of the transfers in dir.
func (o options) runTransfers(ctx context.Context, seed uint64, dir string, built programs) (verdict, error) {
	cfg := transfers.Config{
		Seed: seed, Duration: o.duration, Faults: o.fault, Dir: dir, Days: o.days, ClockLibrary: built.clockLibrary(),
		Worker: built.worker, Command: built.binary, Env: []string{bugsEnv + "=" + o.bugs, "GOMAXPROCS=2", "GORACE=halt_on_error=1"},
	}
	if o.days > 0 {
		return runYear(ctx, cfg)
	}
	result, err := transfers.Run(ctx, cfg)
	v := verdict{totals: totals{Seeds: 1, Faults: result.Faults}}
	v.Coverage = coverage{"transfers": result.Transfers, "restores": result.Restores, "rewound": int(result.Rewound)}
	return v.withOutcome(err)
}

// withOutcome adds the violation with which the transfers have ended, and returns any other error.
func (v verdict) withOutcome(err error) (verdict, error) {
	broken, isViolation := errors.AsType[*transfers.ViolationError](err)
	if !isViolation {
		return v, err
	}
	v.Violations = 1
	v.Broken = map[string]int{broken.Rule: 1}
	v.violations = []violation{{rule: broken.Rule, text: err.Error()}}
	return v, nil
}

// printTransfers prints the result of runTransfers.
func (o options) printTransfers(out io.Writer, seed uint64, v verdict) {
	fmt.Fprintf(out, "seed %d (%s): %d faults, %d violations\n  %s\n", seed, transfers.Config{Seed: seed, Days: o.days}.Plan(), v.Faults, v.Violations, v.Coverage)
	fmt.Fprint(out, v.costs)
	for _, x := range v.violations {
		fmt.Fprintf(out, "  %s\n", x.text)
	}
}
