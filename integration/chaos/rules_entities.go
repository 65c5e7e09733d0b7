package main

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"
)

// These rules check ledgerStream: its entities, and its delayed group. Each exception is a limit in docs/develop/entities.md.

// ledger has the facts of ledgerStream by account.
type ledger struct {
	*facts
	// postings are the records of each account, and place is the index of each body in them.
	postings map[string][]record
	place    map[string]int
	// erasures last from the first call of Erase to its success. One that has not succeeded has no end.
	erasures map[string][]entry
	// unsound contains, for each account, the first posting that was decided on a wrong state.
	unsound map[string]record
}

func ledgerOf(f *facts) ledger {
	l := ledger{facts: f, postings: map[string][]record{}, place: map[string]int{}, erasures: map[string][]entry{}, unsound: map[string]record{}}
	states := map[string]account{}
	for _, r := range f.log {
		if _, broken := l.unsound[r.Key]; !broken && r.Posting.Before != states[r.Key] {
			l.unsound[r.Key] = r
		}
		states[r.Key] = states[r.Key].after(r.Posting)
		l.place[r.Body] = len(l.postings[r.Key])
		l.postings[r.Key] = append(l.postings[r.Key], r)
	}
	for _, e := range f.all(erasing, erased) {
		if e.What == erasing {
			e.Began, e.Ended = e.Ended, math.MaxInt64
			l.erasures[e.Key] = append(l.erasures[e.Key], e)
		} else {
			l.erasures[e.Key][len(l.erasures[e.Key])-1].Ended = e.Ended
		}
	}
	return l
}

// accounts applies a check to ledgerStream.
func accounts(c func(ledger) []violation) check {
	return func(f *facts) []violation { return c(ledgerOf(f.ledger)) }
}

// has reports whether the log has the posting of a command.
func (l ledger) has(body string) bool { return len(l.idsByBody[body]) > 0 }

// mayBeErased reports whether an erasure that began by a moment may have taken the posting of a command.
func (l ledger) mayBeErased(command entry, moment int64) bool {
	return slices.ContainsFunc(l.erasures[command.Key], func(e entry) bool { return command.Began < e.Ended && e.Began < moment })
}

// erasureOf returns the first erasure that has taken the posting of a command for certain.
func (l ledger) erasureOf(command entry) (erasure entry, certain bool) {
	for _, e := range l.erasures[command.Key] {
		if command.Reply == ok && command.Ended < e.Began && e.Ended != math.MaxInt64 {
			return e, !l.undone(command, e)
		}
	}
	return entry{}, false
}

// undone reports whether a loss may have let a posting escape an erasure: Redis has come back with older data, or an
// archiver was about to store the posting.
func (l ledger) undone(command, erasure entry) bool {
	if l.onDirectory { // the archiver exits with the in-process Redis, which restarts empty
		return false
	}
	return l.mayRevive(erasure, l.end()) || l.allowedBy(func(fault entry) bool {
		return fault.mayUndo(command, id{}, erasure.Ended) && l.soonAfter(fault, erasure)
	})
}

// mayBeForgotten reports whether Redis may have lost the posting of a command by a moment. The
// reply has no ID, so the watermark cannot show that the archive had the posting.
func (l ledger) mayBeForgotten(command entry, moment int64) bool {
	return l.allowedBy(func(fault entry) bool { return fault.mayUndo(command, id{}, moment) })
}

// inDoubt reports whether an account's postings are inconsistent, in which case its calls may fail.
func (l ledger) inDoubt(key string) bool {
	_, broken := l.unsound[key]
	return broken
}

// postingsFollowOn checks that each posting was decided on the postings before it, and keeps the invariant.
func postingsFollowOn(l ledger) (found []violation) {
	for _, key := range slices.Sorted(maps.Keys(l.postings)) {
		for _, r := range l.postings[key] {
			v := violation{id: r.ID, body: r.Body, at: l.requests[r.Body].Ended}
			switch balance := r.Posting.Before.after(r.Posting).Balance; {
			case r.Posting.Panics:
				v.text = "Apply panics on it, and it is in the log"
			case balance < 0 || balance > maxBalance:
				v.text = fmt.Sprintf("the balance of %s is %d after it", key, balance)
			case r == l.unsound[key] && !l.explainsBreak(r):
				v.text = fmt.Sprintf("it was decided on %+v, and that is not the state of %s before it", r.Posting.Before, key)
			default:
				continue
			}
			found = append(found, v)
		}
	}
	return found
}

// explainsBreak reports whether a documented limit explains why a posting was decided on a wrong
// state. The preceding record was either trimmed by another Redis client, or erased while Redis had lost the posting.
func (l ledger) explainsBreak(r record) bool {
	command, last := l.requests[r.Body], r.Posting.Before.Last
	if last == "" || l.has(last) {
		next := 0
		if last != "" {
			next = l.place[last] + 1
		}
		overlooked := l.postings[r.Key][min(next, l.place[r.Body])]
		return overlooked != r && (l.trimmedBefore(overlooked.ID, command) || l.cameBack(overlooked))
	}
	before := l.requests[last]
	trimmed := l.allowedBy(func(fault entry) bool { return fault.Reply == trimming && fault.mayUndo(before, id{}, l.end()) })
	return trimmed || l.meetsErasure(command) && len(l.dataLosses) > 0
}

// cameBack reports whether a record was erased, and has come back with a loss.
func (l ledger) cameBack(r record) bool {
	command := l.requests[r.Body]
	return slices.ContainsFunc(l.erasures[r.Key], func(e entry) bool { return command.Began < e.Ended && l.undone(command, e) })
}

// meetsErasure reports whether a call ran at the same time as an erasure of its account.
func (l ledger) meetsErasure(call entry) bool { return l.mayBeErased(call, call.Ended) }

// repliesAreTrue checks that the log has the posting of each command that has succeeded, once, and none of a command that has failed.
func repliesAreTrue(l ledger) (found []violation) {
	for _, e := range l.replies {
		v := violation{body: e.Body, at: e.Ended}
		wrote := e.Reply == ok && !e.Duplicate
		erasure, isErased := l.erasureOf(e)
		switch {
		case len(l.idsByBody[e.Body]) > 1:
			v.text = "its posting is in the log twice"
		case l.has(e.Body) && !wrote && e.Reply != uncertain:
			v.text = "it says that it wrote nothing, and its posting is in the log"
		case l.has(e.Body) && isErased:
			v.text = fmt.Sprintf("%s was erased from %s on, and its posting is in the log", e.Key, time.UnixMicro(erasure.Began).Format(time.StampMilli))
		case wrote && !l.has(e.Body) && !l.mayBeErased(e, l.end()) && !l.mayBeForgotten(e, l.end()):
			v.text = "it has succeeded, and its posting is not in the log"
		default:
			continue
		}
		found = append(found, v)
	}
	return found
}

// requestsCountOnce checks that the commands with one request ID write one posting, and that those
// after it return that posting, or fail if it was erased.
func requestsCountOnce(l ledger) (found []violation) {
	for _, calls := range l.idempotentCalls() {
		written := slices.DeleteFunc(slices.Clone(calls), func(e entry) bool { return !l.has(e.Body) })
		for _, e := range calls {
			v := violation{body: e.IdempotencyKey, at: e.Ended}
			decided := l.has(e.Body) || e.Reply == declined
			switch {
			case decided && slices.ContainsFunc(written, func(first entry) bool { return l.knewOf(e, first) }):
				v.text = e.Body + " was decided, and the log had a posting with its request id"
			case e.Duplicate && !slices.ContainsFunc(calls, func(first entry) bool { return first.Body == e.Original && l.mayBeRepeated(first, e) }):
				v.text = fmt.Sprintf("%s is a duplicate of %q, which had not written a posting with its request ID", e.Body, e.Original)
			case (decided || e.Reply == ok) && slices.ContainsFunc(calls, func(first entry) bool { return l.wasErasedBefore(first, e) }):
				v.text = e.Body + " was accepted or declined, although the posting of its request ID had been erased"
			case e.Erased && !slices.ContainsFunc(calls, func(first entry) bool { return l.mayBeRepeated(first, e) && l.mayBeErased(first, e.Ended) }):
				v.text = e.Body + " was refused as erased, although no posting of its request ID had been erased"
			default:
				continue
			}
			found = append(found, v)
		}
	}
	return found
}

// wasErasedBefore reports whether an erasure has certainly found the posting of first, and ended before retry began.
func (l ledger) wasErasedBefore(first, retry entry) bool {
	erasure, certain := l.erasureOf(first)
	return certain && erasure.Ended < retry.Began && !first.Duplicate && !l.mayBeForgotten(first, erasure.Ended)
}

// knewOf reports whether the command e should have seen the posting of the command first.
func (l ledger) knewOf(e, first entry) bool {
	r := l.postings[first.Key][l.place[first.Body]]
	earlier := first.Reply == ok && first.Ended < e.Began || l.has(e.Body) && l.place[first.Body] < l.place[e.Body]
	missed := !l.has(e.Body) && l.lostWhileArchiving(r, e) // a second posting would have been rolled back
	return earlier && !missed && !l.inDoubt(e.Key)
}

// mayBeRepeated reports whether a command may have written a posting that a later one has found.
func (l ledger) mayBeRepeated(first, repeat entry) bool {
	if first.Duplicate || first.Reply == declined || first.Reply == rejected || repeat.Ended < first.Began {
		return false
	}
	return l.has(first.Body) || l.mayBeErased(first, l.end()) || l.mayBeForgotten(first, l.end())
}

// statesAreCurrent checks that each read and each refusal has seen the postings that were acknowledged before it
// began, and no erased one.
func statesAreCurrent(l ledger) (found []violation) {
	for _, e := range l.all(inspected, appended) {
		if e.Reply != declined && (e.What != inspected || e.Reply != ok) {
			continue
		}
		if text := l.whyNotCurrent(e); text != "" {
			found = append(found, violation{body: e.Seen.Last, at: e.Ended, text: fmt.Sprintf("%s: %s has seen %+v", text, e, e.Seen)})
		}
	}
	return found
}

func (l ledger) whyNotCurrent(e entry) string {
	later, command := l.postings[e.Key], l.requests[e.Seen.Last]
	switch {
	case l.has(e.Seen.Last):
		last := later[l.place[e.Seen.Last]].Posting
		if e.Seen != last.Before.after(last) {
			return "the balance is not that of the log"
		}
		later = later[l.place[e.Seen.Last]+1:]
	case e.Seen.Last != "":
		if erasure, isErased := l.erasureOf(command); isErased && erasure.Ended < e.Began {
			return "the posting was erased before"
		}
		if !l.mayBeErased(command, l.end()) && !l.mayBeForgotten(command, l.end()) {
			return "the log does not have the posting"
		}
		later = slices.DeleteFunc(slices.Clone(later), func(r record) bool { return l.requests[r.Body].Began < command.Ended })
	}
	for _, r := range later {
		missed := l.requests[r.Body]
		if missed.Reply == ok && missed.Ended < e.Began && !l.lostWhileArchiving(r, e) && !l.cameBack(r) && !l.inDoubt(e.Key) {
			return r.Body + " was acknowledged before"
		}
	}
	return ""
}

// callsSucceed checks that every failed call has a cause: its own injected failure, a disruption,
// an erasure, a trim or an inconsistent account. In particular, a panic must not fail other
// calls.
func callsSucceed(l ledger) (found []violation) {
	for _, e := range l.all(inspected, appended) {
		if e.Reply == ok || e.Reply == declined || e.Erased || e.InjectedFailure != "" || l.inDoubt(e.Key) {
			continue
		}
		if l.meetsErasure(e) || e.Gap && l.mayBeErased(entry{Key: e.Key}, e.Ended) {
			continue
		}
		if e.Gap && l.followsForeignTrim(e) {
			continue
		}
		if !l.wasDisrupted(e.By, e.Began, e.Ended) && l.undisturbedTime(e.By, e.Began, e.Ended) == e.Ended-e.Began {
			found = append(found, violation{body: e.Body, at: e.Ended, text: e.String()})
		}
	}
	return found
}

// followsForeignTrim reports whether another program may have trimmed a missing posting of the call's account before
// the call ended. inDoubt misses this case if a later loss has removed the account's remaining postings too.
func (l ledger) followsForeignTrim(call entry) bool {
	return slices.ContainsFunc(l.all(appended), func(command entry) bool {
		isMissing := command.Key == call.Key && command.Reply == ok && !command.Duplicate && !l.has(command.Body)
		return isMissing && l.allowedBy(func(fault entry) bool {
			return fault.Reply == trimming && fault.mayUndo(command, id{}, call.Ended)
		})
	})
}

// dueAt returns the moment at which delayedGroup may get a record.
func dueAt(at id) int64 { return at.UnixMilli()*1000 + groupDelay.Microseconds() }

// delayHolds checks that delayedGroup gets each record that is due, none before that, and none that was erased while it waited.
func delayHolds(l ledger) (found []violation) {
	for _, e := range l.all(handled) {
		v := violation{id: e.ID, body: e.Body, at: e.Ended}
		erasure, isErased := l.erasureOf(l.requests[e.Body])
		switch {
		case l.clockWasAhead(e):
			continue
		case e.Began < dueAt(e.ID):
			v.text = fmt.Sprintf("%s has handled it %d ms early", e.By, (dueAt(e.ID)-e.Began)/1000)
		case isErased && erasure.Ended < dueAt(e.ID):
			v.text = e.By + " has handled it, and it was erased before it was due"
		default:
			continue
		}
		found = append(found, v)
	}
	for _, r := range l.log {
		if dueAt(r.ID) < l.end()+time.Minute.Microseconds() && len(l.deliveries[delayedGroup][r.ID]) == 0 { // a jump of the clock leaves ids that are an hour ahead
			found = append(found, violation{id: r.ID, body: r.Body, at: l.end(), text: "the delayed group was not given it"})
		}
	}
	return found
}

// clockWasAhead reports whether the clock of Redis was ahead while a record waited.
func (l ledger) clockWasAhead(e entry) bool {
	return slices.ContainsFunc(l.faults, func(fault entry) bool {
		leap, _ := time.ParseDuration(fault.Body)
		return fault.Reply == clockJump && leap > 0 && fault.Began < e.Began && l.requests[e.Body].Began < fault.Ended
	})
}
