//go:build seededbugs

package main

import (
	"cmp"
	"io"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestSeededBugsAreFound takes minutes, so it has a build tag. Seeded bugs share a chaos test if none of them can break
// the rule of another. Some act only by chance, so a seeded bug that is not found gets further seeds.
func TestSeededBugsAreFound(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())        // a chaos test with violations keeps its logs
	withFile := []uint64{5, 29, 53, 77}    // an archive file needs the least CPU
	withNodes := []uint64{2, 26, 50, 74}   // two processes have entities
	withCommit := []uint64{13, 21, 37, 45} // these have an archive file too
	withBatch := []uint64{1, 5, 9, 13}     // among the directory plans
	tried := 0
	for _, test := range []struct {
		name, faults string
		bugs         []string
		seeds        []uint64
	}{
		{"kills", killingMember + ",cut connections", []string{"ack-taken", "twice", "no-key", "no-outcome", "short-field", "skip-at-floor"}, withFile},
		{"late", arrivingLate, []string{"no-fence", "no-gap-check", "long-trim"}, withFile},
		{"losses", forgetting, []string{"no-report"}, withFile},
		{"unchecked", losingUnseen, []string{"unchecked-append"}, withFile},
		{"restart", forgetting, []string{"no-server-check"}, withFile},
		{"marker", deleting, []string{"no-marker-check"}, withFile},
		{"undo", slowAcrossWipe, []string{"no-undo", "no-wait"}, withCommit},
		{"hold", slowAcrossWipe, []string{"no-hold"}, withCommit},
		{"stale", slowAcrossWipe, []string{"stale-hold"}, withCommit},
		{"rollback", slowAcrossFailover, []string{"no-rollback"}, withCommit},
		{"wipes", losingAll, []string{"no-position", "no-new-group", "no-pause", "no-key-restore", "no-mismatch", "reserved-field"}, withFile},
		{"claims", "cut connections", []string{"no-pending", "no-repeat"}, withFile},
		{"refusals", "cut connections", []string{"unconfirmed", "forgotten-request"}, withNodes},
		{"conflicts", "cut connections", []string{"no-catch-up"}, withNodes},
		{"directory", stopping, []string{"no-flush"}, withBatch},
		{"directory with Commit", stopping, []string{"unmirrored-key"}, []uint64{2, 6, 10, 14}},
	} {
		tried += len(test.bugs)
		t.Run(test.name, func(t *testing.T) {
			hidden := test.bugs
			for _, seed := range test.seeds {
				o := options{duration: 15 * time.Second, seed: seed, seeds: 1, bugs: strings.Join(hidden, ","), fault: test.faults, print: t.Output(), progress: io.Discard}
				o.inProcess = strings.HasPrefix(test.name, "directory")
				sum, err := o.run(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				hidden = slices.DeleteFunc(hidden, func(name string) bool { return sum.Broken[sourceBugs[name].rule] > 0 })
				if len(hidden) == 0 {
					return
				}
			}
			t.Errorf("the chaos test has not found %v", hidden)
		})
	}
	if tried != len(sourceBugs) {
		t.Errorf("the chaos tests have %d bugs of %d; add the others", tried, len(sourceBugs))
	}
}

// TestSeededBugsAreFoundByTransfers runs each bug alone, because a run ends at its first violation.
func TestSeededBugsAreFoundByTransfers(t *testing.T) {
	built, err := buildForTransfers(t.Context(), t.TempDir(), transferEdits, true)
	if err != nil {
		t.Fatal(err)
	}
	const onNodesWithCommit, onDirectory, onNodes = 0, 1, 2
	runs := map[string]options{
		"id-alone":           {seed: onNodesWithCommit, fault: "two live"},
		"no-deduplication":   {seed: onDirectory, fault: "kill all"},
		"no-scan":            {seed: onDirectory, fault: "seek"},
		"no-snapshot-causes": {seed: onDirectory, fault: "kill all"},
		"no-cause-wait":      {seed: onNodes, fault: "unarchived causes"},
		"no-effect-wait":     {seed: onNodes, fault: "unarchived effects"},
		"early-deadline":     {seed: onDirectory, fault: "kill all"},
		"no-overdue":         {seed: onDirectory, fault: "kill all"},
		"no-deadline-wait":   {seed: onNodes, fault: "unarchived causes"},
		"empty-checkpoint":   {seed: onDirectory, fault: "restore"},
		"no-cut":             {seed: onNodes, fault: "restore"},
	}
	for name, bug := range transferBugs {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := runs[name]
			o.bugs, o.duration = name, 20*time.Second
			o.expectViolation(t, built, bug.rule)
		})
	}
}

// TestSeededBugsAreFoundInAYear uses a data directory and no incidents, unless the bug needs more.
func TestSeededBugsAreFoundInAYear(t *testing.T) {
	built, err := buildForYear(t.Context(), t.TempDir(), true)
	if err != nil {
		t.Fatal(err)
	}
	const onDirectory, onNodes = 1, 2
	runs := map[string]options{
		"missed-erasure":       {seed: onNodes, fault: "erasure"},
		"effect-after-erasure": {fault: "erasure"},
		"no-tombstone-restore": {fault: "bucket"},
		"no-snapshot-requests": {fault: "outage,stopped,erasure"},
		"remove-unread":        {fault: "stopped consumers"},
	}
	for name, bug := range yearBugs {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := options{bugs: name, days: 20, seed: cmp.Or(runs[name].seed, onDirectory), fault: cmp.Or(runs[name].fault, "none")}
			o.expectViolation(t, built, bug.rule)
		})
	}
}

func (o options) expectViolation(t *testing.T, built programs, rule string) {
	t.Helper()
	v, err := o.runTransfers(t.Context(), o.seed, t.TempDir(), built)
	if err != nil {
		t.Fatal(err)
	}
	o.printTransfers(t.Output(), o.seed, v)
	if v.Broken[rule] == 0 {
		t.Errorf("the rule %q is not broken", rule)
	}
}
