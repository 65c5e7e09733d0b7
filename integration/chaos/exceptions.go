package main

import (
	"slices"
	"strings"
)

// Without Commit durability, unarchived records are provisional: a fault can lose them, or let them
// reappear after a reader has passed them. A rule that allows such an exception must find its cause
// with [facts.allowedBy], which knows no faults for a stream with Commit.
//
// Only two checks consult facts.dataLosses instead, and so apply with either durability: the
// redelivery of a record under the same ID (rules_redelivery.go), and [facts.mayRevive].

// These are parts of the reasons in recovery's loss reports.
const (
	strayReason  = "below the archive's watermark"
	undoneReason = "rolled back"
)

// findExceptionCauses returns the faults that may affect the stream's provisional records. A reported
// rollback of atomic appends counts as a late part of the data loss that caused it.
func (f *facts) findExceptionCauses() []entry {
	if f.commit {
		return nil
	}
	causes := slices.Clone(f.faults)
	for _, report := range f.losses {
		if !report.reportsUndone() {
			continue
		}
		for _, loss := range f.causesOfRollback(report) {
			causes = append(causes, entry{Since: loss.Since, Began: loss.Began, Ended: report.Ended, To: report.To})
		}
	}
	return causes
}

func (e entry) reportsUndone() bool { return strings.Contains(e.Text, undoneReason) }

// allowedBy reports whether a fault explains an exception. It is always false with Commit.
func (f *facts) allowedBy(explains func(fault entry) bool) bool {
	return slices.ContainsFunc(f.exceptionCauses, explains)
}

// mayBeLost reports whether any fault may have taken the record of an append.
func (f *facts) mayBeLost(e entry) bool {
	return f.allowedBy(func(fault entry) bool { return f.mayLose(fault, e) })
}

// mayLose reports whether a fault may have undone an append in Redis while its record was not archived.
func (f *facts) mayLose(fault, e entry) bool {
	return fault.mayUndo(e, e.ID, f.end()) && !f.archivedBefore(e.ID, fault.Began)
}

// mayUndo reports whether the fault e may have made Redis lose the record at, which call wrote. It
// is false if the fault began after moment.
func (e entry) mayUndo(call entry, at id, moment int64) bool {
	if call.Ended <= e.SafeUntil {
		return false
	}
	return e.Since != 0 && e.Since <= call.Ended && call.Began < e.Ended && e.Began <= moment && (e.To.IsZero() || !e.To.Less(at))
}

// lostWhileArchiving reports whether a call may have missed a record of the log, because Redis lost
// the record while an archiver was storing it. The record reappears with the next recovery.
func (f *facts) lostWhileArchiving(r record, call entry) bool {
	if f.onDirectory { // the archiver exits with the in-process Redis
		return false
	}
	e, _ := f.appendOf(r)
	return f.allowedBy(func(fault entry) bool {
		return fault.mayUndo(e, r.ID, call.Ended) && !f.archivedBefore(r.ID, fault.Ended) && f.soonAfter(fault, call)
	})
}

// appendedBelowLost reports whether r was appended after a read, although its ID is below that of the
// read's newest record. That is possible if Redis has lost the newest record and its clock has gone back.
func (f *facts) appendedBelowLost(r record, read entry) bool {
	if len(read.Records) == 0 {
		return false
	}
	newest := read.Records[len(read.Records)-1]
	if f.bodyByID[newest.ID] == newest.Body {
		return false
	}
	earlier, _ := f.appendOf(newest)
	later, _ := f.appendOf(r)
	return read.Ended < later.Began && f.mayBeLost(earlier)
}

// The guarantees exclude unarchived records that another Redis client trims, so plans with Commit do not have
// that fault. The following functions limit the exclusion to those who still needed such a record.

// trims reports whether the fault e is a trim by another Redis client that covers an ID.
func (e entry) trims(at id) bool { return e.Reply == trimming && !e.To.Less(at) }

// trimmedBefore reports whether another Redis client trimmed a record shortly before a call.
func (f *facts) trimmedBefore(at id, call entry) bool {
	return f.allowedBy(func(fault entry) bool { return fault.trims(at) && f.soonAfter(fault, call) })
}

// trimmedUnfinished reports whether another Redis client trimmed a record that a group had not finished,
// possibly before the published watermark had reached the record.
func (f *facts) trimmedUnfinished(at id, group string) bool {
	return f.allowedBy(func(fault entry) bool {
		position, _ := f.positionBefore(group, fault.Began)
		published := slices.ContainsFunc(f.marks, func(m entry) bool { return m.Ended < fault.Began && !m.To.Less(at) })
		return fault.trims(at) && !position.covers(at) && !published
	})
}

// trimmedUnarchived reports whether another Redis client may have trimmed the record of an append
// before it was archived.
func (f *facts) trimmedUnarchived(e entry) bool {
	return f.allowedBy(func(fault entry) bool { return fault.trims(e.ID) && f.mayLose(fault, e) })
}

// mayMiss reports whether a read, a follower or a handler may pass a record of the log.
func (f *facts) mayMiss(r record, call entry) bool {
	return f.lostWhileArchiving(r, call) || f.trimmedBefore(r.ID, call)
}

// mayRevive reports whether Redis restarted, before a moment, with its data from before an erasure.
// Durability does not matter here, because an old copy of Redis contains archived records too.
func (f *facts) mayRevive(erasure entry, moment int64) bool {
	return slices.ContainsFunc(f.dataLosses, func(loss entry) bool {
		return loss.Since > everything && loss.Since < erasure.Ended && erasure.Began < loss.Ended && loss.Began < moment
	})
}
