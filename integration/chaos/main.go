// Command chaos tests evtlog's guarantees under faults. It runs evtlog in several worker processes,
// injects faults into them, Redis, the network and the archive, and records every call and its
// result in a history. At the end, a checker compares the history with the contents of the log.
//
//	go run ./integration/chaos --for 2m --seeds 20      a long run
//	go run ./integration/chaos --for 2m --seed 7        one seed again
//	go run ./integration/chaos --in-process             on a data directory with the in-process Redis
//	go run ./integration/chaos --transfers              timed transfers between entities (internal/transfers)
//	go run ./integration/chaos --transfers --days 365   a simulated year of those transfers
//	go run ./integration/chaos --seeded-bug ack-first   with a deliberate bug that the checker must find
//
// Start with runner.go, which runs one seed. faults.go lists the faults, rules.go lists the
// guarantees, and exceptions.go decides when a fault allows an exception. worker.go is the workload,
// and adapter.go contains its calls to evtlog. Files with the same prefix extend these for keys,
// groups, entities, the bucket and erasure.
//
// An incarnation is one run of a process, such as "writer.3" for the third start of the writer.
// Times and durations of type int64 are in microseconds.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// options holds the command-line flags.
type options struct {
	duration    time.Duration
	seeds, seed uint64
	allFaults   bool
	// inProcess selects the directory plans.
	inProcess bool
	// transfers selects the scenario of package transfers, in which the seed selects the deployment.
	transfers bool
	// days, if positive, makes that scenario simulate so many days with the test clock.
	days int
	// keep is a directory that gets the logs of each seed. Without it, only those with a violation stay.
	keep            string
	parallel        int
	bugs, fault     string
	output          string
	progress, print io.Writer
}

// long reports whether there is time for a long outage.
func (o options) long() bool { return o.duration > 45*time.Second }

func main() {
	if job := os.Getenv(workerEnv); job != "" {
		if err := runWorker(job); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	o := options{print: os.Stdout, progress: io.Discard}
	flag.DurationVar(&o.duration, "for", time.Minute, "how long each seed breaks things")
	flag.Uint64Var(&o.seeds, "seeds", 1, "how many seeds")
	flag.Uint64Var(&o.seed, "seed", 1, "the first seed")
	flag.BoolVar(&o.allFaults, "all-faults", false, "deal every kind of fault among the seeds; each runs until it has caused its share")
	flag.BoolVar(&o.inProcess, "in-process", inProcessIsChosen(), "run one worker on a data directory with the in-process Redis; EVTLOG_REDIS_SERVER=in-process makes it the default")
	flag.BoolVar(&o.transfers, "transfers", false, "run timed transfers between entities; even seeds use archive nodes, and odd seeds a data directory")
	flag.IntVar(&o.days, "days", 0, "with --transfers, simulate this many days of releases and incidents; 365 also compares the costs of months 2 and 12")
	flag.StringVar(&o.keep, "keep", "", "keep the logs and the history of each seed in this directory")
	again := flag.String("check", "", "run nothing, and check the history in this directory of logs")
	flag.IntVar(&o.parallel, "parallel", 2, "how many seeds at a time")
	flag.StringVar(&o.bugs, "seeded-bug", "", "deliberate faults that it has to find, separated by commas: "+strings.Join(o.bugNames(), ", ")+
		"; with --transfers: "+strings.Join(options{transfers: true}.bugNames(), ", ")+
		"; with --days: "+strings.Join(options{transfers: true, days: 1}.bugNames(), ", "))
	flag.StringVar(&o.fault, "fault", "", "cause only the faults whose names contain one of these texts, separated by commas")
	flag.StringVar(&o.output, "o", "text", "text, or json: one object at the end")
	flag.Parse()
	if *again != "" {
		if err := checkSavedHistory(os.Stdout, *again); err != nil {
			fmt.Fprintln(os.Stderr, "chaos:", err)
			os.Exit(1)
		}
		return
	}
	if info, err := os.Stderr.Stat(); err == nil && info.Mode()&os.ModeCharDevice != 0 {
		o.progress = os.Stderr
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	sum, err := o.run(ctx)
	if err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
	}
	if o.output == "json" {
		_ = json.NewEncoder(os.Stdout).Encode(sum)
	}
	passed := err == nil && sum.Violations == 0
	if !passed {
		stop()
		os.Exit(1) //nolint:gocritic // everything was stopped above
	}
}

// run runs all seeds, some at a time.
func (o options) run(ctx context.Context) (totals, error) {
	sum := totals{Coverage: coverage{}, Broken: map[string]int{}, Kinds: map[string]int{}}
	if o.days > 0 && !o.transfers {
		return sum, errors.New("--days applies only to the transfers; add --transfers")
	}
	inSource := false
	for name := range strings.SplitSeq(o.bugs, ",") {
		if name != "" && !slices.Contains(o.bugNames(), name) {
			return sum, fmt.Errorf("--seeded-bug %s is unknown; use one of %s", name, strings.Join(o.bugNames(), ", "))
		}
		inSource = inSource || sourceBugs[name].file != "" || o.transfers && name != ""
	}
	bin, err := os.MkdirTemp("", "evtlog-chaos-bin-")
	if err != nil {
		return sum, err
	}
	defer os.RemoveAll(bin)
	built, err := o.build(ctx, bin, inSource)
	if err != nil {
		return sum, err
	}
	var (
		mu   sync.Mutex
		wait sync.WaitGroup
		room = make(chan struct{}, max(o.parallel, 1))
	)
	line := o.progressLine(&mu, &sum, o.seeds)
	defer line()
	for seed := o.seed; seed < o.seed+o.seeds && ctx.Err() == nil; seed++ {
		room <- struct{}{}
		wait.Go(func() {
			defer func() { <-room }()
			v, dir, seedErr := o.runSeed(ctx, seed, built)
			mu.Lock()
			defer mu.Unlock()
			if seedErr != nil {
				err = errors.Join(err, fmt.Errorf("seed %d: %w; logs in %s", seed, seedErr, dir))
				return
			}
			sum.add(v.totals)
			if o.output != "json" || len(v.violations) > 0 {
				o.report(seed, v, dir)
			}
		})
	}
	wait.Wait()
	return sum, err
}

// runSeed runs one seed in a new directory, which it keeps after an error or a violation.
func (o options) runSeed(ctx context.Context, seed uint64, built programs) (v verdict, dir string, err error) {
	dir, err = os.MkdirTemp(o.keep, fmt.Sprintf("evtlog-chaos-%d-", seed))
	if err != nil {
		return v, dir, err
	}
	v, err = o.runScenario(ctx, seed, dir, built)
	if o.keep == "" && v.Violations == 0 && (err == nil || ctx.Err() != nil) {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	return v, dir, err
}

func (o options) runScenario(ctx context.Context, seed uint64, dir string, built programs) (verdict, error) {
	if o.transfers {
		return o.runTransfers(ctx, seed, dir, built)
	}
	s, err := newRunner(seed, dir, built, o)
	if err != nil {
		return verdict{}, err
	}
	return s.run(ctx, o.duration)
}

// checkSavedHistory applies the rules to the history of an earlier run.
func checkSavedHistory(out io.Writer, dir string) error {
	h, err := readHistory(dir)
	if err != nil {
		return err
	}
	v := checkHistory(h)
	v.print(out, dir)
	if v.Violations > 0 {
		return fmt.Errorf("the history in %s has %d violations", dir, v.Violations)
	}
	return nil
}

// report prints the result of a seed and, after a violation, the command that runs the seed again.
func (o options) report(seed uint64, v verdict, dir string) {
	out := o.print
	if o.output == "json" {
		out = os.Stderr
	}
	fmt.Fprint(o.progress, "\r\x1b[K")
	if o.transfers {
		o.printTransfers(out, seed, v)
	} else {
		v.print(out, fmt.Sprintf("seed %d (%s)", seed, o.planOf(seed)))
	}
	if len(v.violations) == 0 {
		return
	}
	again := fmt.Sprintf("go run ./integration/chaos --for %s --seed %d", o.duration, seed)
	if o.allFaults { // the share of a seed depends on the others
		again = fmt.Sprintf("go run ./integration/chaos --for %s --seed %d --seeds %d --all-faults", o.duration, o.seed, o.seeds)
	}
	if o.inProcess {
		again += " --in-process"
	}
	if o.transfers {
		again += " --transfers"
	}
	if o.days > 0 {
		again += fmt.Sprint(" --days ", o.days)
	}
	if o.bugs != "" {
		again += " --seeded-bug " + o.bugs
	}
	if o.fault != "" {
		again += fmt.Sprintf(" --fault %q", o.fault)
	}
	fmt.Fprintf(out, "  again: %s\n  logs:  %s\n", again, dir)
}

// print prints the totals, the first violation of each rule, and an excerpt from the history.
func (v verdict) print(out io.Writer, title string) {
	fmt.Fprintf(out, "%s: %d faults, %d acknowledged, %d repeats, longest pause %d ms, %d violations\n  %s\n",
		title, v.Faults, v.Acknowledged, v.Repeats, v.LongestPause, v.Violations, v.Coverage)
	if len(v.violations) == 0 {
		return
	}
	for i, x := range v.violations {
		if i == 0 || x.rule != v.violations[i-1].rule {
			fmt.Fprintf(out, "  broken: %s (%d times)\n          %s %s: %s\n", x.rule, v.Broken[x.rule], x.body, entryID(x.id), x.text)
		}
	}
	fmt.Fprintln(out, "  history of the first:")
	for _, e := range v.excerpt {
		fmt.Fprintf(out, "    %s\n", e)
	}
}

// progressLine redraws one line until the function it returns is called.
func (o options) progressLine(mu *sync.Mutex, sum *totals, seeds uint64) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	began := time.Now()
	var done sync.WaitGroup
	done.Go(func() {
		for ; ctx.Err() == nil; pause(ctx, time.Second) {
			mu.Lock()
			fmt.Fprintf(o.progress, "\r\x1b[K%s: %d of %d seeds, %d faults, %d acknowledged, %d violations",
				time.Since(began).Round(time.Second), sum.Seeds, seeds, sum.Faults, sum.Acknowledged, sum.Violations)
			mu.Unlock()
		}
		fmt.Fprint(o.progress, "\r\x1b[K")
	})
	return func() { cancel(); done.Wait() }
}
