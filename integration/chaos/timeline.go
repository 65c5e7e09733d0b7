package main

import (
	"cmp"
	"maps"
	"slices"
)

// This file says what can excuse a repeat, a failed call or a late report: a trouble that reached the
// process at that time. Faults follow each other closely, so the time alone would excuse everything.

const (
	// afterEffects is how long a process may feel a trouble that has ended.
	afterEffects = 3 * second
	// longStall is the shortest stall or append that counts as a trouble.
	longStall = second / 2
)

// trouble is a fault, or a time in which the machine was too busy.
type trouble struct {
	from, to int64
	// hits is a worker, theArchive, or "" for all.
	hits string
	// clean is true for a stop that has succeeded.
	clean bool
}

// timeline has the facts about the processes, which are the same for all streams.
type timeline struct {
	// jobs are by worker, and exits by incarnation.
	jobs  map[string]job
	exits map[string]int64
	// troubles are in the order of their beginnings.
	troubles []trouble
	// hindrances are the troubles, and the times in which a worker has reported bad health, in the same order.
	hindrances []trouble
	stalls     []entry
	// appends are the successful ones of each incarnation, in the order of their replies.
	appends map[string][]period
	// starts are those of the processes with the archive, from their first entry until all streams are open.
	starts []period
	// onDirectory is true for the history of a directory plan.
	onDirectory bool
	// stoppedCleanly contains the incarnations whose Stop succeeded.
	stoppedCleanly map[string]bool
	// freezes are the long stalls of each incarnation.
	freezes map[string][]period
}

type period struct {
	from, to int64
}

func timelineOf(entries []entry) *timeline {
	t := &timeline{jobs: map[string]job{}, exits: map[string]int64{}, appends: map[string][]period{}}
	t.stoppedCleanly = map[string]bool{}
	t.freezes = map[string][]period{}
	unwellSince := map[string]int64{}
	firstSeen := map[string]int64{}
	var lastStop entry
	for _, e := range entries {
		who := owner(e.By)
		if _, seen := firstSeen[e.By]; !seen {
			firstSeen[e.By] = e.Ended
		}
		switch e.What {
		case started:
			if t.hasArchive(e.By) {
				t.starts = append(t.starts, period{firstSeen[e.By], e.Ended})
			}
		case assigned:
			t.jobs[who] = *e.Job
			t.onDirectory = t.onDirectory || e.Job.Dir != ""
		case exited:
			t.exits[e.By] = e.Ended
		case stopped:
			lastStop = e
			t.stoppedCleanly[e.By] = e.Reply == ok
		case faulted:
			clean := e.Reply == stopping && lastStop.Reply == ok && e.Began < lastStop.Ended
			t.troubles = append(t.troubles, trouble{e.Began, e.Ended, e.Hits, clean})
		case noted:
			if e.Hits != "" { // a late effect of a fault
				t.troubles = append(t.troubles, trouble{from: e.Ended - afterEffects, to: e.Ended, hits: e.Hits})
			}
		case stalled:
			if who == "storm" { // it runs the network of all workers, and the bucket
				t.stalls, who = append(t.stalls, e), ""
			}
			if e.Ended-e.Began > longStall {
				t.freezes[e.By] = append(t.freezes[e.By], period{e.Began, e.Ended})
				t.troubles = append(t.troubles, trouble{from: e.Began, to: e.Ended, hits: who})
			}
		case appended:
			if e.Stream == ledgerStream { // a slow command must not excuse its own failure
				continue
			}
			if e.Reply == ok {
				t.appends[e.By] = append(t.appends[e.By], period{e.Began, e.Ended})
			}
			if e.Stream != keyedStream && e.Ended-e.Began > longStall {
				t.troubles = append(t.troubles, trouble{from: e.Began, to: e.Ended, hits: who})
			}
		case condition:
			if since, was := unwellSince[who]; was {
				t.hindrances = append(t.hindrances, trouble{from: since, to: e.Ended, hits: who})
				delete(unwellSince, who)
			}
			if e.Reply != ok {
				unwellSince[who] = e.Ended
			}
		}
	}
	slices.SortFunc(t.troubles, byBeginning)
	// The records of a batch have one beginning.
	t.troubles = slices.CompactFunc(t.troubles, func(a, b trouble) bool { return a.from == b.from && a.hits == b.hits })
	t.hindrances = append(t.hindrances, t.troubles...)
	slices.SortFunc(t.hindrances, byBeginning)
	return t
}

func byBeginning(a, b trouble) int { return cmp.Compare(a.from, b.from) }

// hasArchive reports whether a process has the archive. by is a worker or one of its incarnations.
func (t *timeline) hasArchive(by string) bool { return t.jobs[owner(by)].Archive != "" }

// restorableAt returns when groups could be put back after a loss: at its end, or once a process with the archive
// that was starting then had opened its streams.
func (t *timeline) restorableAt(loss entry) int64 {
	at := loss.Ended
	for _, start := range t.starts {
		if start.from < loss.Ended+afterEffects {
			at = max(at, start.to)
		}
	}
	return at
}

// reaches reports whether a process can feel a trouble.
func (t *timeline) reaches(d trouble, by string) bool {
	return d.hits == "" || d.hits == owner(by) || d.hits == theArchive && t.hasArchive(by)
}

// workers returns the names of the workers with a certain job, sorted.
func (t *timeline) workers(fits func(job) bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(t.jobs)), func(name string) bool { return !fits(t.jobs[name]) })
}

// troubled reports whether a process felt a trouble at some time between two moments.
func (t *timeline) troubled(by string, from, to int64) bool {
	return slices.ContainsFunc(t.troubles, func(d trouble) bool {
		return t.reaches(d, by) && d.from < to && from < d.to+afterEffects
	})
}

// calm returns for how long a process could work between two moments: it had no trouble, had had a second
// to recover from the last one, and did not report bad health.
func (t *timeline) calm(by string, from, to int64) (d int64) {
	for _, x := range t.hindrances {
		if x.from < to && t.reaches(x, by) {
			d += max(0, x.from-from)
			from = max(from, x.to+second)
		}
	}
	return d + max(0, to-from)
}

// slowness is three times what the machine did not run the storm itself between two moments. Each limit
// of time grows by it.
func (t *timeline) slowness(from, to int64) (d int64) {
	for _, e := range t.stalls {
		if e.Ended > from && e.Began < to {
			d += 3 * (e.Ended - e.Began)
		}
	}
	return d
}

// roundTrip returns the median time of the appends of an incarnation that ended between two moments, or 0.
func (t *timeline) roundTrip(by string, from, to int64) int64 {
	var times []int64
	for _, a := range t.appends[by] {
		if from < a.to && a.to < to {
			times = append(times, a.to-a.from)
		}
	}
	if len(times) == 0 {
		return 0
	}
	slices.Sort(times)
	return times[len(times)/2]
}

// hadTime reports whether a process could work for at least d between two moments.
func (t *timeline) hadTime(by string, d, from, to int64) bool {
	return to-from >= d && t.calm(by, from, to) >= d+t.slowness(from, to)
}
