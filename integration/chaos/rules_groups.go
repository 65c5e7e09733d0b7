package main

import (
	"fmt"
	"maps"
	"slices"
	"sort"
)

// These rules check the deliveries, redeliveries and archived positions of consumer groups.

// restoreTime is how long the processes may need to bring the groups back after a loss.
const restoreTime = 6 * second

// groupsGetAll checks that each group gets the whole log. newGroup may skip what precedes its creation.
func groupsGetAll(f *facts) (found []violation) {
	starts := f.all(startedAtEnd)
	for _, group := range groupsOf[f.stream] {
		for _, r := range f.log {
			if given := f.deliveries[group][r.ID]; len(given) > 0 && given[0].Body == r.Body {
				continue
			}
			if group != newGroup || !f.precedesStart(starts, r) {
				found = append(found, violation{id: r.ID, body: r.Body, at: f.end(), text: "group " + group + " was not given it"})
			}
		}
	}
	return found
}

func (f *facts) precedesStart(starts []entry, r record) bool {
	return slices.ContainsFunc(starts, func(start entry) bool { return f.startSkips(start, r) })
}

// startSkips reports whether the creation of newGroup explains that it lacks a record. The group is created when its
// member starts for the first time, or after Redis has lost it before the archive had its position.
func (f *facts) startSkips(start entry, r record) bool {
	e, _ := f.appendOf(r)
	if start.To.Less(r.ID) || start.Ended < e.Began {
		return false
	}
	const backlog = 10 * second
	loss, lost := f.lastLoss(start.Ended)
	if !lost {
		return start.By == owner(start.By)+".1" && !f.hadTime(start.By, backlog, f.entries[0].Ended, start.Ended)
	}
	_, stored := f.positionBefore(newGroup, loss.Began)
	return !stored && !f.hadTime(start.By, backlog, loss.Ended, start.Ended) && !f.hadTime(start.By, backlog, e.Ended, loss.Began)
}

// lastLoss returns the last fault that began before a moment, and in which Redis may have lost data.
func (f *facts) lastLoss(moment int64) (loss entry, ok bool) {
	for _, fault := range slices.Backward(f.faults) {
		if fault.Since != 0 && fault.Began < moment {
			return fault, true
		}
	}
	return entry{}, false
}

// nextLoss returns the beginning of the first such fault from a moment on, or the end of the history.
func (f *facts) nextLoss(moment int64) int64 {
	for _, fault := range f.faults {
		if fault.Since != 0 && moment <= fault.Began {
			return fault.Began
		}
	}
	return f.end()
}

// positionBefore returns the last position of a group that the archive was seen to have before a moment.
func (f *facts) positionBefore(group string, moment int64) (position entry, ok bool) {
	seen := f.positions[group]
	n := sort.Search(len(seen), func(i int) bool { return moment <= seen[i].Ended })
	if n == 0 {
		return entry{}, false
	}
	return seen[n-1], true
}

// covers reports whether a position says that its group has finished a record.
func (e entry) covers(at id) bool { return !e.ID.Less(at) && !slices.Contains(e.Unfinished, at) }

// positionsAreTrue checks that a position never covers a record that its group has not finished, and that it covers
// the whole log after the last repair.
func positionsAreTrue(f *facts) (found []violation) {
	starts := f.all(startedAtEnd)
	for _, group := range groupsOf[f.stream] {
		seen := f.positions[group]
		last, _ := f.positionBefore(group, f.end()+1)
		for _, r := range f.log {
			if !last.covers(r.ID) {
				found = append(found, violation{id: r.ID, body: r.Body, at: f.end(), text: "the last position of group " + group + " does not cover it"})
			}
			for len(seen) > 0 && seen[0].ID.Less(r.ID) {
				seen = seen[1:]
			}
			given := f.deliveries[group][r.ID]
			if len(given) == 0 || group == newGroup && f.precedesStart(starts, r) {
				continue // groupsGetAll checks it
			}
			if early, ok := coveredBefore(seen, r.ID, given[0].Ended); ok {
				found = append(found, violation{id: r.ID, body: r.Body, at: early.Ended, text: "it was not finished yet: " + early.String()})
			}
		}
	}
	return found
}

// coveredBefore returns the first position that covers a record, if it was seen before a moment.
func coveredBefore(positions []entry, at id, moment int64) (position entry, ok bool) {
	for _, p := range positions {
		if moment <= p.Ended {
			break
		}
		if p.covers(at) {
			return p, true
		}
	}
	return entry{}, false
}

// redeliveriesHaveCauses checks that every redelivery is near a disruption.
func redeliveriesHaveCauses(f *facts) (found []violation) {
	for _, again := range f.unexplainedRedeliveries() {
		if !f.finishedBeforeLoss(again) {
			found = append(found, violation{id: again.ID, body: again.Body, at: again.Ended, text: fmt.Sprintf("group %s was given it again, and no fault explains that", again.Group)})
		}
	}
	return found
}

// finishedStaysFinished checks that a loss of Redis redelivers no record that the last observed
// archived position covered. positionsAreTrue and awaitPositions check that those positions
// advance.
func finishedStaysFinished(f *facts) (found []violation) {
	for _, again := range f.unexplainedRedeliveries() {
		if f.finishedBeforeLoss(again) {
			found = append(found, violation{id: again.ID, body: again.Body, at: again.Ended, text: fmt.Sprintf("group %s was given it again, although the archive had a later position", again.Group)})
		}
	}
	return found
}

// finishedBeforeLoss reports whether the position of a group covered a record before the last loss.
func (f *facts) finishedBeforeLoss(again entry) bool {
	loss, lost := f.lastLoss(again.Ended)
	position, _ := f.positionBefore(again.Group, loss.Began)
	return lost && position.covers(again.ID) && !loss.trimsUnfinished(position, again.ID) && !f.movedBackBeforeLoss(position, loss, again.ID)
}

// movedBackBeforeLoss reports whether the last position seen before a loss was already outdated for a record.
// A rewind lowers the stored position, and on a busy machine the next sample may come only after the loss.
//
// A lower sample alone is no proof, because a bug could overwrite the position after the loss. The record
// must also have been redelivered before the loss, and that redelivery needs a cause of its own.
func (f *facts) movedBackBeforeLoss(position, loss entry, at id) bool {
	samples := f.positions[position.Group]
	next := slices.IndexFunc(samples, func(e entry) bool { return loss.Began <= e.Ended })
	if next < 0 || samples[next].covers(at) {
		return false
	}
	return slices.ContainsFunc(f.deliveries[position.Group][at], func(e entry) bool {
		return position.Ended < e.Began && e.Ended < loss.Began
	})
}

// trimsUnfinished reports whether a trim by another program has removed an unfinished record of a
// position, below an ID. The group goes back to that record then.
func (e entry) trimsUnfinished(position entry, below id) bool {
	return e.Reply == trimming && slices.ContainsFunc(position.Unfinished, func(u id) bool { return u.Less(below) && !e.To.Less(u) })
}

// unexplainedRedeliveries returns the redeliveries that no disruption explains.
func (f *facts) unexplainedRedeliveries() (needless []entry) {
	returns := f.all(restored)
	for _, group := range groupsOf[f.stream] {
		explained := make([]int, len(f.disruptions))
		early := f.earlyReadsOf(group)
		for _, at := range slices.SortedFunc(maps.Keys(f.deliveries[group]), id.Compare) {
			given := f.deliveries[group][at]
			for i, again := range given[1:] {
				first := given[i]
				if f.crossesCleanStop(first, again) {
					needless = append(needless, again)
					continue
				}
				if f.inOlderData(first, again, returns) {
					continue
				}
				if !f.finishedBeforeLoss(again) && (f.forgotten(first, again) || f.rewoundOver(first, again)) {
					continue
				}
				if !early.explain(again) && !early.recreatedBetween(first, again) && !f.interrupted(first, again, explained) {
					needless = append(needless, again)
				}
			}
		}
	}
	return needless
}

// crossesCleanStop reports whether a data directory was stopped cleanly between two deliveries of a record, by the
// process that made the first delivery. It excludes a delivery near a freeze of that process, because the
// member can lose its lease, which leaves the record unfinished at the stop.
func (f *facts) crossesCleanStop(first, again entry) bool {
	if !f.onDirectory || !f.stoppedCleanly[first.By] || first.By == again.By {
		return false
	}
	return !slices.ContainsFunc(f.freezes[first.By], func(freeze period) bool {
		return freeze.from-afterEffects < first.Ended && first.Began < freeze.to+afterEffects
	})
}

// earlyReads explains the redeliveries that consumers without the archive cause. After a loss of
// Redis, they may continue or recreate their group before it is restored.
type earlyReads struct {
	*facts
	// events are those of the group: groupRestored and recreated.
	events []entry
	// prefetched counts the redeliveries of each member after an event groupRestored.
	prefetched map[memberAt]int
}

type memberAt struct {
	by     string
	moment int64
}

func (f *facts) earlyReadsOf(group string) earlyReads {
	events := slices.DeleteFunc(f.all(groupRestored, recreated), func(e entry) bool { return e.Group != group })
	return earlyReads{facts: f, events: events, prefetched: map[memberAt]int{}}
}

// explain reports whether a consumer fetched the record before its group was restored. If the group
// was never restored, the group must have been recreated at a position before the record.
func (r earlyReads) explain(again entry) bool {
	loss, lost := r.lastLoss(again.Ended)
	if !lost {
		return false
	}
	since := slices.DeleteFunc(slices.Clone(r.events), func(e entry) bool { return e.Ended < loss.Began })
	i := slices.IndexFunc(since, func(e entry) bool { return e.What == groupRestored })
	recreatedBelow := slices.ContainsFunc(since, func(e entry) bool { return !r.hasArchive(e.By) && e.After.Less(again.ID) && e.Ended < again.Ended })
	if i < 0 {
		return recreatedBelow
	}
	back := since[i]
	if recreatedBelow && r.nextLoss(again.Ended) < back.Ended { // back belongs to another loss
		return true
	}
	switch {
	case r.hasArchive(again.By) || r.hadTime(again.By, afterEffects, back.Ended, again.Began):
		return false
	case again.Began < back.Ended:
		return true
	}
	member := memberAt{again.By, back.Ended}
	r.prefetched[member]++
	return r.prefetched[member] <= 3*batch
}

// recreatedBetween reports whether a member without the archive has created the group again below a record, between
// two deliveries, and before the last loss. That loss does not undo it, unless the group is restored.
func (r earlyReads) recreatedBetween(first, again entry) bool {
	between := slices.DeleteFunc(slices.Clone(r.events), func(e entry) bool { return e.Ended < first.Ended || again.Ended < e.Ended })
	loss, lost := r.lastLoss(again.Ended)
	if len(between) == 0 || !lost {
		return false
	}
	last := between[len(between)-1]
	return last.What == recreated && last.Ended < loss.Began && !r.hasArchive(last.By) && last.After.Less(again.ID)
}

// interrupted reports whether a disruption affected either consumer while the record was
// unacknowledged, and counts the redelivery in explained. One disruption allows at most three
// fetches to be redelivered. A clean stop allows none.
func (f *facts) interrupted(first, again entry, explained []int) bool {
	for i, d := range f.disruptions {
		near := d.from-afterEffects < first.Ended && first.Began < d.to+afterEffects && d.from < again.Ended
		if near && !d.clean && explained[i] < 3*batch && (f.reaches(d, first.By) || f.reaches(d, again.By)) {
			explained[i]++
			return true
		}
	}
	return false
}

// precedes reports whether a loss can be the cause of a redelivery: it came before the redelivery, and not long before
// the first delivery. A member that comes back some seconds later moves the group back to what it had not finished.
func (f *facts) precedes(loss, first, again entry) bool {
	return loss.Since != 0 && loss.Began <= again.Ended && !f.hadTime(again.By, restoreTime, f.restorableAt(loss), first.Ended)
}

// forgotten reports whether Redis may have lost the acknowledgement of a record, or the position of its group.
func (f *facts) forgotten(first, again entry) bool {
	return slices.ContainsFunc(f.faults, func(fault entry) bool {
		return f.precedes(fault, first, again) && (f.stream != plainStream || fault.Since <= first.Ended+second)
	})
}

// inOlderData reports whether the last loss has left older data in Redis, in which a record is not acknowledged or
// not archived. Members continue with that data until a process with the archive has noticed the loss.
func (f *facts) inOlderData(first, again entry, returns []entry) bool {
	loss, _ := f.lastLoss(again.Ended)
	if loss.Since <= everything || !f.precedes(loss, first, again) {
		return false
	}
	return loss.Since <= first.Ended+second || slices.ContainsFunc(returns, func(r entry) bool {
		return loss.Began < r.Ended && r.Ended <= loss.Ended && r.To.Less(first.ID)
	})
}

// rewoundOver reports whether a rewind with a cause explains a redelivery.
func (f *facts) rewoundOver(first, again entry) bool {
	return slices.ContainsFunc(f.rewinds, func(r entry) bool {
		return r.After.Less(first.ID) && first.Began < r.Ended+afterEffects && r.Ended < again.Ended+afterEffects && f.explainsRewind(r)
	})
}

// explainsRewind reports whether a process with the archive had a disruption before a rewind. If an archiver
// cannot publish a stored run, its successor moves the groups back.
func (f *facts) explainsRewind(r entry) bool {
	return slices.ContainsFunc(f.disruptions, func(d disruption) bool {
		archiving := d.target == "" || d.target == theArchive || f.hasArchive(d.target)
		return archiving && d.from < r.Ended && !f.hadTime(r.By, 6*second, d.to, r.Ended)
	})
}

func (f *facts) countRedeliveries(group string) (n int) {
	for _, given := range f.deliveries[group] {
		n += len(given) - 1
	}
	return n
}

// pauseHolds checks that no member of pausedGroup begins a record during the pause. groupsGetAll asks for
// the records afterwards.
func pauseHolds(f *facts) (found []violation) {
	for _, begin := range f.all(paused) {
		end := f.end()
		for _, e := range f.all(resuming) {
			end = min(end, e.Ended)
		}
		for _, e := range f.all(handled) {
			if e.Group == pausedGroup && begin.Ended < e.Began && e.Began < end && !f.unawareOfPause(begin, e) {
				found = append(found, violation{id: e.ID, body: e.Body, at: e.Ended, text: e.By + " has handled it during the pause"})
			}
		}
	}
	return found
}

// unawareOfPause reports whether a consumer without the archive may not have known about the pause,
// because it or the restoring process had too little time since the pause or the last loss.
func (f *facts) unawareOfPause(begin, e entry) bool {
	if f.hasArchive(e.By) {
		return false
	}
	since := begin.Ended
	if loss, lost := f.lastLoss(e.Began); lost {
		since = loss.Ended
	}
	return slices.ContainsFunc(f.workers(func(j job) bool { return j.ArchiveBatch > 0 || j.By == owner(e.By) }), func(name string) bool {
		return !f.hadTime(name, restoreTime, since, e.Began)
	})
}
