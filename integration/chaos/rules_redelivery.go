package main

import (
	"fmt"
	"maps"
	"slices"
)

// With either durability, a data loss may redeliver a record under the same ID. These rules limit
// redeliveries to those that a fault explains.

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
	return lost && position.covers(again.ID)
}

// unexplainedRedeliveries returns the redeliveries that no disruption explains.
func (f *facts) unexplainedRedeliveries() (needless []entry) {
	for _, group := range groupsOf[f.stream] {
		explained := make([]int, len(f.disruptions))
		for _, at := range slices.SortedFunc(maps.Keys(f.deliveries[group]), id.Compare) {
			given := f.deliveries[group][at]
			for i, again := range given[1:] {
				first := given[i]
				if f.crossesCleanStop(first, again) {
					needless = append(needless, again)
					continue
				}
				if !f.finishedBeforeLoss(again) && (f.forgotten(first, again) || f.rolledBackOver(first, again)) {
					continue
				}
				if !f.interrupted(first, again, explained) {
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

func (f *facts) countRedeliveries(group string) (n int) {
	for _, given := range f.deliveries[group] {
		n += len(given) - 1
	}
	return n
}

// lastLoss returns the last data loss that began before a moment.
func (f *facts) lastLoss(moment int64) (loss entry, ok bool) {
	for _, loss := range slices.Backward(f.dataLosses) {
		if loss.Began < moment {
			return loss, true
		}
	}
	return entry{}, false
}

// forgotten reports whether Redis may have lost the acknowledgement of a record, or the position of its group.
// The first delivery can follow the loss, because a member finishes the records that it has fetched.
func (f *facts) forgotten(first, again entry) bool {
	return slices.ContainsFunc(f.dataLosses, func(loss entry) bool {
		inTime := loss.Began <= again.Ended && !f.hadTime(first.By, afterEffects, loss.Ended, first.Began)
		return inTime && (f.stream != plainStream || loss.Since <= first.Ended+second)
	})
}

// rolledBackOver reports whether a recovery with a cause has moved the group back between two deliveries.
func (f *facts) rolledBackOver(first, again entry) bool {
	return slices.ContainsFunc(f.rollbacks, func(r entry) bool {
		return first.Began < r.Ended+afterEffects && r.Began < again.Ended && len(f.causesOfRollback(r)) > 0
	})
}

// causesOfRollback returns the data losses that can explain the notice of a rollback. A slow archive
// write causes a second rollback some time after the loss, possibly during the next fault.
func (f *facts) causesOfRollback(notice entry) []entry {
	return slices.DeleteFunc(slices.Clone(f.dataLosses), func(loss entry) bool { return !f.soonAfter(loss, notice) })
}
