package main

import (
	"fmt"
	"slices"
	"time"
)

// lossesReported asks that each acknowledged record that is gone is in a reported range, unless its
// process was killed before its check. A certain report holds lost records, and no others.
// An uncertain one needs a fault that explains the doubt.
func lossesReported(f *facts) (found []violation) {
	gone := slices.DeleteFunc(slices.Clone(f.replies), func(e entry) bool { return e.ID.IsZero() || f.in[e.ID] != "" })
	for _, e := range gone {
		if e.Reply == ok && !f.reported("", e.ID) && !f.killedBeforeCheck(e) {
			found = append(found, violation{id: e.ID, body: e.Body, at: e.Ended, text: silentLoss})
		}
	}
	for _, l := range f.losses {
		there := f.between(l.After, l.To)
		switch {
		case len(there) > 0 && !l.Uncertain:
			found = append(found, violation{id: there[0].ID, body: there[0].Body, at: l.Ended, text: fmt.Sprintf("%s reports a loss of %s, and %d of its records are there", l.By, span(l.After, l.To), len(there))})
		case slices.ContainsFunc(gone, func(e entry) bool { return l.holds(e.ID) }):
		case l.Uncertain && !f.inDoubt(l), !l.Uncertain && !f.killedWithin(l):
			found = append(found, withoutCause(l))
		}
	}
	return found
}

func withoutCause(l entry) violation {
	return violation{id: l.To, at: l.Ended, text: fmt.Sprintf("%s reports a loss of %s without a cause", l.By, span(l.After, l.To))}
}

// plainIsHandled judges the stream without an archive by what its group was given.
func plainIsHandled(all *facts) (found []violation) {
	f := all.plain
	given := map[string][]id{}
	for at, entries := range f.given["a"] {
		given[entries[0].Body] = append(given[entries[0].Body], at)
	}
	for _, e := range f.replies {
		_, mayBeLost := f.mayBeLost(e)
		v := violation{id: e.ID, body: e.Body, at: e.Ended}
		switch n := len(given[e.Body]); {
		case n == 0 && e.Reply == ok && !f.reported("a", e.ID) && !(mayBeLost && f.reported("", e.ID)) && !f.killedBeforeCheck(e):
			v.text = "it was not handled, and no event reports the loss"
		case (n > 1 || n == 1 && e.Reply == rejected) && !f.lossBetween(e.Began, e.Ended): // or else Redis lost the first copy
			v.text = fmt.Sprintf("its append was %s, and the group got it under %d ids", e.Reply, n)
		default:
			continue
		}
		found = append(found, v)
	}
	for _, l := range f.losses {
		if l.Group == "" && !f.inDoubt(l) {
			found = append(found, withoutCause(l))
		}
	}
	return found
}

// lettersAreKept compares the dead stream with the records that the handler has rejected. A letter
// may be gone only with a fault of Redis. That needs a report, about the letter or its record.
func lettersAreKept(f *facts) (found []violation) {
	kept := map[string]bool{}
	for _, l := range f.letters {
		if kept[l.Body] = true; !isPoison(l.Body) {
			found = append(found, violation{id: l.ID, body: l.Body, at: f.end(), text: "it is a dead letter, and no handler rejected it"})
		}
	}
	for _, given := range f.given[deadGroup] {
		e := given[len(given)-1]
		if !isPoison(e.Body) || kept[e.Body] || f.in[e.ID] == "" && f.reported("", e.ID) || f.killedBeforeCheck(e) {
			continue
		}
		// The id of the letter is unknown. It is above its record, and within seconds of the rejection.
		latest, _ := bounds(time.UnixMicro(e.Ended).Add(10*time.Second), time.Now())
		if !slices.ContainsFunc(f.dead.losses, func(l entry) bool { return l.After.Less(latest) && e.ID.Less(l.To) && f.lossBetween(e.Began, l.Ended) }) {
			found = append(found, violation{id: e.ID, body: e.Body, at: e.Ended, text: "its dead letter is gone, and no event reports the loss"})
		}
	}
	return found
}

// holds reports whether an id is in the range of the entry.
func (e entry) holds(at id) bool { return e.After.Less(at) && !e.To.Less(at) }

// kills reports whether the entry is a fault that kills a process.
func (e entry) kills() bool { return e.Reply == killing || e.Reply == restarting }

// reported reports whether an event names a record as lost for a group, or with "" for all readers.
func (f *facts) reported(group string, at id) bool {
	return slices.ContainsFunc(f.losses, func(l entry) bool { return l.Group == group && l.holds(at) })
}

// lossBetween reports whether Redis may have lost records between two moments.
func (f *facts) lossBetween(from, to int64) bool {
	return slices.ContainsFunc(f.faults, func(fault entry) bool { return fault.Since != 0 && fault.Began < to && from < fault.Ended })
}

// inDoubt reports whether Redis has restarted, or may have lost records, in the half minute before
// a report. A process without the archive cannot know that a restart was harmless.
func (f *facts) inDoubt(l entry) bool {
	return slices.ContainsFunc(f.faults, func(fault entry) bool {
		return (fault.Since != 0 || fault.Reply == killingRedis) && fault.Began < l.Ended && l.Ended < fault.Ended+30*time.Second.Microseconds()
	})
}

// killedWithin reports whether a process was killed in the time of a range: then there may
// be records whose writer had no reply.
func (f *facts) killedWithin(l entry) bool {
	return slices.ContainsFunc(f.faults, func(fault entry) bool {
		return fault.kills() && fault.Ended > l.After.UnixMilli()*1000 && fault.Began < (l.To.UnixMilli()+1000)*1000
	})
}

// killedBeforeCheck reports whether Redis lost data within seconds of an entry, and the next fault
// killed the only process that knew of it. A process that ends before its check reports nothing.
func (f *facts) killedBeforeCheck(e entry) bool {
	for i := 1; i < len(f.faults); i++ {
		loss, kill := f.faults[i-1], f.faults[i]
		if loss.Since != 0 && e.Began < loss.Ended && loss.Began < e.Ended+5*time.Second.Microseconds() && kill.kills() && kill.Body == owner(e.By) {
			return true
		}
	}
	return false
}
