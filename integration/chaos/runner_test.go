package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/testing/long"
)

func TestMain(m *testing.M) {
	if job := os.Getenv(workerEnv); job != "" {
		if err := runWorker(job); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// everyKind are the options of the chaos test that each change has to pass. Its seeds have each way in which Redis keeps
// its data, and both kinds of archive.
var everyKind = options{duration: 20 * time.Second, seed: 2, seeds: 4, allFaults: true, parallel: 2, progress: io.Discard}

// TestLongChaos causes every kind of fault. A violation prints its history and the command that repeats it.
func TestLongChaos(t *testing.T) {
	long.Test(t)
	o := everyKind
	if inProcessIsChosen() {
		o.inProcess, o.seeds = true, 2 // few kinds of fault apply to a directory
	}
	o.print = t.Output()
	var err error
	o.keep, err = os.MkdirTemp("", "evtlog-chaos-")
	if err != nil {
		t.Fatal(err)
	}
	sum, err := o.run(t.Context())
	if err != nil || sum.Violations > 0 || sum.Seeds != int(o.seeds) {
		t.Fatalf("%+v; error: %v", sum, err)
	}
	defer os.RemoveAll(o.keep)
	for _, f := range allKinds() {
		if sum.Kinds[f.name] > 0 {
			continue
		}
		if f.needs == nil || f.needs(setup{plan: o.planOf(0)}) {
			t.Errorf("no seed had the fault %q", f.name)
		} else {
			t.Logf("the fault %q is not possible here", f.name)
		}
	}
	required := []string{
		"if_last_won", "conflicts", "idempotent_repeats", "key_reads", "ordered_failures", "only_in_bucket",
		"erasures", "backups_with_known_bytes", "followed_over_http",
		"mismatches", "idempotent_in_pages", "repeats_across_wipes", "wipes_with_positions", "committed",
		"commands", "commands_declined", "commands_repeated", "panics", "accounts_erased", "delayed",
	}
	if o.inProcess {
		required = append(required, "accounts_from_snapshots", "evicted")
	} else {
		required = append(required, "rollbacks", "overlapping_faults", "reads_without_archive")
	}
	for _, name := range required {
		if sum.Coverage[name] == 0 {
			t.Errorf("%s is 0: %s", name, sum.Coverage)
		}
	}
	dirs, _ := os.ReadDir(o.keep)
	clean, err := readHistory(filepath.Join(o.keep, dirs[0].Name()))
	if err != nil {
		t.Fatal(err)
	}
	rejectsHollow(t, clean)
}

// TestLongTransfers runs on a data directory with Commit, and on archive nodes without. To save time, it
// leaves some faults to the nightly run. Every run ends with a seek.
func TestLongTransfers(t *testing.T) {
	long.Test(t)
	o := options{transfers: true, seed: 1, seeds: 2, parallel: 2, fault: "kill all,restore,unarchived", print: t.Output(), progress: io.Discard}
	if inProcessIsChosen() {
		o.seeds = 1
	}
	sum, err := o.run(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if sum.Violations > 0 || sum.Coverage["restores"] < int(o.seeds) || sum.Coverage["rewound"] == 0 {
		t.Errorf("%+v", sum)
	}
}

// TestLongYear simulates as many days as it takes to cause each incident once, on both deployments. The
// nightly run simulates whole years, and compares the costs.
func TestLongYear(t *testing.T) {
	long.Test(t)
	o := options{transfers: true, days: 1, seed: 1, seeds: 2, parallel: 2, print: t.Output(), progress: io.Discard}
	if inProcessIsChosen() {
		o.seeds = 1
	}
	sum, err := o.run(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if sum.Violations > 0 {
		t.Fatalf("%+v", sum)
	}
	for _, name := range []string{"deployments", "rollbacks", "restores", "erasures", "removals", "dead_letters", "retries_of_erased"} {
		if sum.Coverage[name] == 0 {
			t.Errorf("%s is 0: %s", name, sum.Coverage)
		}
	}
}

func TestEveryKindOfFaultIsDealtOnce(t *testing.T) {
	t.Parallel()
	var dealt, want []string
	for seed := everyKind.seed; seed < everyKind.seed+everyKind.seeds; seed++ {
		s, err := everyKind.scheduleOf(seed, setup{mounts: true, movesClock: true})
		if err != nil {
			t.Fatal(err)
		}
		for len(s.due) > 0 {
			dealt = append(dealt, s.next().name)
		}
	}
	for _, f := range allKinds() {
		if f.name != damagingSnapshots { // only the directory plans have this fault
			want = append(want, f.name)
		}
	}
	slices.Sort(dealt)
	slices.Sort(want)
	if !slices.Equal(dealt, want) {
		t.Errorf("the seeds have the faults %q, want %q", dealt, want)
	}
}

func TestSeededBugsFitTheSource(t *testing.T) {
	t.Parallel()
	for _, edits := range [][]sourceEdit{directoryEdits, transferEdits, yearEdits} {
		if _, err := workerSources("../..", edits, true); err != nil {
			t.Error(err)
		}
	}
}

func TestLongSeededBugsCompile(t *testing.T) {
	long.Test(t)
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	sources, err := sourcesWithBugs(root)
	if err != nil {
		t.Fatal(err)
	}
	if err := buildWith(t.Context(), filepath.Join(t.TempDir(), "worker"), "integration/chaos", sources); err != nil {
		t.Errorf("%v; update the bugs in seededbugs.go", err)
	}
}
