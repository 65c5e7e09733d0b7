package main

import (
	"fmt"
	"slices"
	"strings"
)

const (
	// twoChecks is how long a process needs to report a loss: two checks, and the time until the first.
	twoChecks = 3 * second
	// commandsOfChecks is how many commands those checks send, one after the other.
	commandsOfChecks = 50
)

// lossesReported checks that the process that appended a lost record reports it. If that process has the
// archive, the report is certain.
func lossesReported(f *facts) (found []violation) {
	for _, e := range f.gone() {
		if e.Reply == ok && !f.reportedByWriter(e) && !f.noTimeToReport(e) && !f.trimmedUnarchived(e) && !f.reportedAsUndone(e) && !f.leftToArchiver(e) && !f.belowWatermark(e) && !f.lostWhileYoung(e) {
			found = append(found, violation{id: e.ID, body: e.Body, at: e.Ended, text: "it is gone, and " + e.By + " does not report the loss"})
		}
	}
	return found
}

// hadTwoChecks reports whether a process had the time to report a loss between two moments.
func (f *facts) hadTwoChecks(by string, from, to int64) bool {
	return f.hadTime(by, twoChecks+commandsOfChecks*f.roundTrip(by, from, min(to, from+10*second)), from, to)
}

// gone returns the appends with an ID that the log does not have, and that has not expired.
func (f *facts) gone() []entry {
	return slices.DeleteFunc(slices.Clone(f.replies), func(e entry) bool { return !f.expired.Less(e.ID) || f.bodyByID[e.ID] != "" })
}

func (f *facts) reportedByWriter(e entry) bool {
	return slices.ContainsFunc(f.losses, func(l entry) bool {
		return l.By == e.By && l.Group == "" && l.holds(e.ID) && !(l.Uncertain && f.hasArchive(l.By))
	})
}

// reportedAsUndone reports whether the process that recovered the stream has reported the rollback of an append.
func (f *facts) reportedAsUndone(e entry) bool {
	return slices.ContainsFunc(f.losses, func(l entry) bool { return l.reportsUndone() && l.holds(e.ID) })
}

// noTimeToReport reports whether the writer had too little time to detect the loss of its record,
// before it exited or the record's range moved to the bucket.
func (f *facts) noTimeToReport(e entry) bool {
	deadline, limited := f.exits[e.By]
	if at, left := f.leftArchive(e.ID); left && f.hasArchive(e.By) && (!limited || at < deadline) {
		deadline, limited = at, true
	}
	return limited && f.allowedBy(func(fault entry) bool {
		return f.mayLose(fault, e) && !f.hadTwoChecks(e.By, fault.Ended, deadline)
	})
}

// leftToArchiver reports whether Redis lost a record, and came back with older data before the writer's check. The
// writer then finds its record, but the archive has passed it. So the archiver has to report it, unless it ends first.
func (f *facts) leftToArchiver(e entry) bool {
	for _, back := range f.exceptionCauses {
		if back.Since <= everything || !f.allowedBy(func(loss entry) bool {
			return back.Since < loss.Ended && loss.Ended <= back.Began && f.mayLose(loss, e) && !f.hadTwoChecks(e.By, loss.Ended, back.Began)
		}) {
			continue
		}
		for by, exit := range f.exits {
			if f.hasArchive(by) && back.Began < exit && !f.hadTwoChecks(by, back.Ended, exit) {
				return true
			}
		}
		if slices.ContainsFunc(f.losses, func(l entry) bool { return l.Group == "" && !l.Uncertain && l.holds(e.ID) }) {
			return true
		}
	}
	return false
}

// belowWatermark reports whether a writer without the archive appended a record while Redis came
// back from a loss, and the archiver reports it. That writer cannot know that its ID is below the
// archive's watermark.
func (f *facts) belowWatermark(e entry) bool {
	duringLoss := f.allowedBy(func(loss entry) bool {
		return loss.Since != 0 && e.Began <= loss.Ended && loss.Began <= e.Ended
	})
	return !f.hasArchive(e.By) && duringLoss && slices.ContainsFunc(f.losses, func(l entry) bool {
		return l.Group == "" && !l.Uncertain && l.holds(e.ID) && strings.Contains(l.Text, strayReason)
	})
}

// lostWhileYoung reports whether Redis lost a record before the archive had any, and a process with the archive reports
// it. Such a loss leaves no mark, so a writer without the archive can take it for the first trim.
func (f *facts) lostWhileYoung(e entry) bool {
	young := f.allowedBy(func(loss entry) bool {
		return f.mayLose(loss, e) && !slices.ContainsFunc(f.all(archivedBatch), func(fold entry) bool { return fold.Ended < loss.Began })
	})
	return !f.hasArchive(e.By) && young && slices.ContainsFunc(f.losses, func(l entry) bool {
		return l.Group == "" && !l.Uncertain && l.holds(e.ID)
	})
}

// leftArchive reports whether the archive has dropped the records up to an ID, and when it was last seen
// not to have.
func (f *facts) leftArchive(at id) (moment int64, left bool) {
	for _, m := range f.marks {
		if m.After.Less(at) {
			moment = max(moment, m.Began)
		} else {
			left = true
		}
	}
	return moment, left
}

// reportsAreTrue checks that a certain report holds no record of the log, and that a fault explains each report.
func reportsAreTrue(f *facts) (found []violation) {
	gone := f.gone()
	for _, l := range f.losses {
		if l.Group != "" && f.stream == briefStream && expiredAt(l.To, l.Ended) {
			continue
		}
		there := slices.DeleteFunc(slices.Clone(f.between(l.After, l.To)), func(r record) bool {
			lostToGroup := l.Group != "" && f.trimmedUnfinished(r.ID, l.Group) // even if the record was being archived
			return l.Uncertain || lostToGroup || f.lostWhileArchiving(r, l)
		})
		if len(there) > 0 {
			found = append(found, violation{id: there[0].ID, body: there[0].Body, at: l.Ended, text: fmt.Sprintf("%s reports a loss of %s, and %d of its records are there", l.By, span(l.After, l.To), len(there))})
		} else if !f.hasCause(l, gone) {
			found = append(found, withoutCause(l))
		}
	}
	return found
}

// hasCause reports whether a fault explains a loss report. In the main stream, where all IDs are
// known, a certain report must also cover a missing record or a writer that exited during an
// append.
func (f *facts) hasCause(l entry, gone []entry) bool {
	switch {
	case l.Uncertain && f.inDoubt(l):
		return true
	case !f.lossBetween(0, l.Ended):
		return false
	case slices.ContainsFunc(gone, func(e entry) bool { return l.holds(e.ID) }):
		return true
	case l.Uncertain:
		return false
	}
	return f.stream != "" || len(f.between(l.After, l.To)) > 0 || f.endedWithin(l)
}

func withoutCause(l entry) violation {
	return violation{id: l.To, at: l.Ended, text: fmt.Sprintf("%s reports a loss of %s without a cause: %s", l.By, span(l.After, l.To), l.Text)}
}

// plainIsHandled checks the stream without an archive by what its group was given.
func plainIsHandled(f *facts) (found []violation) {
	given := map[string][]id{}
	for at, entries := range f.deliveries["a"] {
		given[entries[0].Body] = append(given[entries[0].Body], at)
	}
	skips := slices.DeleteFunc(slices.Clone(f.losses), func(l entry) bool { return l.Group == "" || !f.maySkip(l) })
	for _, e := range f.replies {
		v := violation{id: e.ID, body: e.Body, at: e.Ended}
		switch n := len(given[e.Body]); {
		case n == 0 && e.Reply == ok && !f.skipped(e, skips) && !f.lostInPlain(e):
			v.text = "it was not handled, and no event with a cause reports the loss"
		case (n > 1 || n == 1 && e.Reply == rejected) && !f.lossBetween(e.Began, e.Ended): // or else Redis lost the first copy
			v.text = fmt.Sprintf("its append was %s, and the group got it under %d ids", e.Reply, n)
		default:
			continue
		}
		found = append(found, v)
	}
	for _, l := range f.losses {
		if l.Group == "" && !f.inDoubt(l) || l.Group != "" && !f.maySkip(l) {
			found = append(found, withoutCause(l))
		}
	}
	return found
}

func (f *facts) lostInPlain(e entry) bool {
	return f.mayBeLost(e) && (f.reportedByWriter(e) || f.noTimeToReport(e))
}

// maySkip reports whether the records of a report for a group can have left plainStream: its retention
// keeps only newer ones, or a fault has taken them.
func (f *facts) maySkip(l entry) bool {
	var newer int64
	for _, e := range f.replies {
		if e.Began < l.Ended && l.To.Less(e.ID) {
			newer++
		}
	}
	const unanswered = 20 // the largest batch, whose writer may be killed before its reply
	return newer > 0 && newer+unanswered >= f.jobs[owner(l.By)].Keep || f.inDoubt(l)
}

// skipped reports whether a report for the group names a record. It does not count if it comes long after
// the retention could have trimmed the record: then the group has had time to handle it.
func (f *facts) skipped(e entry, reports []entry) bool {
	return slices.ContainsFunc(reports, func(l entry) bool {
		return l.holds(e.ID) && e.Began < l.Ended && !f.hadTime(l.By, 8*second, e.Ended, l.Ended)
	})
}

// lettersAreKept compares the dead-letter stream with the records that the handler has rejected. If
// Redis loses a letter, the group gets its record again: a position does not cover it until the
// letter is archived.
func lettersAreKept(f *facts) (found []violation) {
	kept := map[string]bool{}
	for _, l := range f.letters {
		kept[l.Body] = true
		if !isPoison(l.Body) {
			found = append(found, violation{id: l.ID, body: l.Body, at: f.end(), text: "it is a dead letter, and no handler rejected it"})
		}
	}
	for _, group := range []string{deadGroup, orderedGroup} {
		for _, given := range f.deliveries[group] {
			e := given[len(given)-1]
			if isPoison(e.Body) && !kept[e.Body] && f.bodyByID[e.ID] != "" && !f.letterLost(e) {
				found = append(found, violation{id: e.ID, body: e.Body, at: e.Ended, text: "its dead letter is gone, and no event reports the loss"})
			}
		}
	}
	return found
}

// letterLost reports whether a fault may have taken the letter of a rejection before the archive had a position of its group.
func (f *facts) letterLost(e entry) bool {
	e.Ended += 10 * second // the letter follows the rejection
	return f.allowedBy(func(fault entry) bool {
		_, stored := f.positionBefore(e.Group, fault.Began)
		return !stored && fault.mayUndo(e, e.ID, f.end())
	})
}

// newestBy returns the newest ID that a writer was given by a moment. It is ahead of the time after
// a jump of the clock.
func (f *facts) newestBy(moment int64) (newest id) {
	for _, e := range f.replies {
		if e.Ended < moment {
			newest = later(newest, e.ID)
		}
	}
	return newest
}

// holds reports whether an ID is in the range of the entry.
func (e entry) holds(at id) bool { return e.After.Less(at) && !e.To.Less(at) }

// lossBetween reports whether Redis may have lost records between two moments.
func (f *facts) lossBetween(from, to int64) bool {
	return f.allowedBy(func(fault entry) bool { return fault.Since != 0 && fault.Began < to && from < fault.Ended })
}

// inDoubt reports whether a loss report came soon after a restart of Redis or a data loss. A process
// without the archive cannot tell that such an event was harmless.
func (f *facts) inDoubt(l entry) bool {
	within := 10 * second
	if f.stream == briefStream {
		within += cycle.Microseconds() // its actors sleep until the next burst
	}
	return f.allowedBy(func(fault entry) bool {
		return (fault.Since != 0 || fault.Reply == killingRedis) && fault.Began < l.Ended && !f.hadTime(l.By, within, fault.Ended, l.Ended)
	})
}

// endedWithin reports whether a writer exited during the reported range, so that the range may
// contain records that the history does not know.
func (f *facts) endedWithin(l entry) bool {
	for by, at := range f.exits {
		if f.jobs[owner(by)].Writers > 0 && at < l.Ended && !f.newestBy(at+second).Less(l.After) {
			return true
		}
	}
	return false
}
