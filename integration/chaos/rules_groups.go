package main

import (
	"slices"
	"sort"
)

// These rules check the deliveries, archived positions and pauses of consumer groups.

// groupsGetAll checks that each group gets the whole log. newGroup may skip what precedes its creation.
func groupsGetAll(f *facts) (found []violation) {
	starts := f.all(startedAtEnd)
	for _, group := range groupsOf[f.stream] {
		for _, r := range f.log {
			if given := f.deliveries[group][r.ID]; len(given) > 0 && given[0].Body == r.Body {
				continue
			}
			skippedAtStart := group == newGroup && f.precedesStart(starts, r)
			if !skippedAtStart && !f.trimmedUnfinished(r.ID, group) {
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
	isFirst := start.By == owner(start.By)+".1" && f.all(startedAtEnd)[0].Ended == start.Ended
	_, stored := f.positionBefore(newGroup, start.Ended-second)
	if isFirst && !stored && !f.hadTime(start.By, backlog, f.firstReady(), start.Ended) {
		return true
	}
	return f.allowedBy(func(loss entry) bool {
		_, stored := f.positionBefore(newGroup, loss.Began)
		losesGroup := loss.Since != 0 && loss.Began < start.Ended && !stored
		return losesGroup && !f.hadTime(start.By, backlog, loss.Ended, start.Ended) && !f.hadTime(start.By, backlog, e.Ended, loss.Began)
	})
}

// firstReady returns the first moment at which the stream is known to have been ready. No group can be
// created until a process with the archive has opened and initialised the stream.
func (f *facts) firstReady() int64 {
	if batches := f.all(archivedBatch); len(batches) > 0 {
		return batches[0].Ended
	}
	return f.entries[0].Ended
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
			if early, ok := coveredBefore(seen, r.ID, given[0].Ended); ok && !f.trimmedUnfinished(r.ID, group) {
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

// unawareOfPause reports whether a member in another process had too little time to learn of the pause.
func (f *facts) unawareOfPause(begin, e entry) bool {
	return e.By != begin.By && !f.hadTime(e.By, afterEffects, begin.Ended, e.Began)
}
