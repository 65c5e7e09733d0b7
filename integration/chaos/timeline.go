package main

import (
	"cmp"
	"maps"
	"slices"
)

// A redelivery, a failed call or a late report is allowed only if a disruption affected that
// particular process at that time. Faults follow each other so closely that the time alone would
// allow everything.

const (
	// afterEffects is how long a disruption may still affect a process after it has ended.
	afterEffects = 3 * second
	// recoveryTime is how long undisturbed processes may need to notice a data loss and recover from it.
	recoveryTime = 3 * second
	// longStall is the shortest stall or append that counts as a disruption.
	longStall = second / 2
)

// disruption is a fault, or a time in which the machine was too busy.
type disruption struct {
	from, to int64
	// target is a worker, theArchive, or "" for all.
	target string
	// clean is true for a stop that has succeeded.
	clean bool
}

// timeline has the facts about the processes, which are the same for all streams.
type timeline struct {
	// jobs are by worker, and exits by incarnation.
	jobs  map[string]job
	exits map[string]int64
	// disruptions are in the order of their beginnings.
	disruptions []disruption
	// hindrances are the disruptions, and the times in which a worker has reported bad health, in the same order.
	hindrances []disruption
	stalls     []entry
	// appends are the successful ones of each incarnation, in the order of their replies.
	appends map[string][]period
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
	var lastStop entry
	for _, e := range entries {
		who := owner(e.By)
		switch e.What {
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
			t.disruptions = append(t.disruptions, disruption{e.Began, e.Ended, e.Target, clean})
		case noted:
			if e.Target != "" { // a late effect of a fault
				t.disruptions = append(t.disruptions, disruption{from: e.Ended - afterEffects, to: e.Ended, target: e.Target})
			}
		case stalled:
			if who == "chaos" { // it runs the network of all workers, and the bucket
				t.stalls, who = append(t.stalls, e), ""
			}
			if e.Ended-e.Began > longStall {
				t.freezes[e.By] = append(t.freezes[e.By], period{e.Began, e.Ended})
				t.disruptions = append(t.disruptions, disruption{from: e.Began, to: e.Ended, target: who})
			}
		case appended:
			if e.Stream == ledgerStream { // a slow command must not explain its own failure
				continue
			}
			if e.Reply == ok {
				t.appends[e.By] = append(t.appends[e.By], period{e.Began, e.Ended})
			}
			if e.Stream != keyedStream && e.Ended-e.Began > longStall {
				t.disruptions = append(t.disruptions, disruption{from: e.Began, to: e.Ended, target: who})
			}
		case condition:
			if since, was := unwellSince[who]; was {
				t.hindrances = append(t.hindrances, disruption{from: since, to: e.Ended, target: who})
				delete(unwellSince, who)
			}
			if e.Reply != ok {
				unwellSince[who] = e.Ended
			}
		}
	}
	slices.SortFunc(t.disruptions, byBeginning)
	// The records of a batch have one beginning.
	t.disruptions = slices.CompactFunc(t.disruptions, func(a, b disruption) bool { return a.from == b.from && a.target == b.target })
	t.hindrances = append(t.hindrances, t.disruptions...)
	slices.SortFunc(t.hindrances, byBeginning)
	return t
}

func byBeginning(a, b disruption) int { return cmp.Compare(a.from, b.from) }

// hasArchive reports whether a process has the archive. by is a worker or one of its incarnations.
func (t *timeline) hasArchive(by string) bool { return t.jobs[owner(by)].Archive != "" }

// soonAfter reports whether a call ran during a fault, or before the processes had time to recover from it.
func (t *timeline) soonAfter(fault, call entry) bool {
	involved := append(t.workers(func(j job) bool { return j.ArchiveBatch > 0 }), call.By)
	return fault.Began <= call.Ended && slices.ContainsFunc(involved, func(by string) bool {
		return !t.hadTime(by, recoveryTime, fault.Ended, call.start())
	})
}

// reaches reports whether a disruption affects a process.
func (t *timeline) reaches(d disruption, by string) bool {
	return d.target == "" || d.target == owner(by) || d.target == theArchive && t.hasArchive(by)
}

// workers returns the names of the workers with a certain job, sorted.
func (t *timeline) workers(fits func(job) bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(t.jobs)), func(name string) bool { return !fits(t.jobs[name]) })
}

// wasDisrupted reports whether a disruption affected a process between from and to.
func (t *timeline) wasDisrupted(by string, from, to int64) bool {
	return slices.ContainsFunc(t.disruptions, func(d disruption) bool {
		return t.reaches(d, by) && d.from < to && from < d.to+afterEffects
	})
}

// undisturbedTime returns how long a process could work between from and to. It excludes
// disruptions, periods of bad health, and one second of recovery after each.
func (t *timeline) undisturbedTime(by string, from, to int64) (d int64) {
	for _, x := range t.hindrances {
		if x.from < to && t.reaches(x, by) {
			d += max(0, x.from-from)
			from = max(from, x.to+second)
		}
	}
	return d + max(0, to-from)
}

// slowness returns the extra time that deadlines get on a busy machine. It is three times the
// duration of the runner's own stalls between from and to.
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
	return to-from >= d && t.undisturbedTime(by, from, to) >= d+t.slowness(from, to)
}
