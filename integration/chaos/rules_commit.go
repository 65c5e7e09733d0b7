package main

import (
	"cmp"
	"slices"
	"sort"
)

// These rules apply only to streams with Commit durability. They compare each reply with the next
// observed watermark, so they find an early reply even if no fault loses its record.

// ifCommit applies a check to the streams that have Commit durability.
func ifCommit(c check) check {
	return on(func(f *facts) []violation {
		if !f.commit {
			return nil
		}
		return c(f)
	}, archivedStreams...)
}

// commitsAreKept checks that each acknowledged record was archived, and is never lost.
func commitsAreKept(f *facts) (found []violation) {
	for _, e := range f.all(appended, accepted) {
		if e.Reply != ok {
			continue
		}
		acknowledged := []record{{ID: e.ID, Body: cmp.Or(e.Payload, e.Body)}}
		if f.stream == ledgerStream { // the reply has no ID; repliesAreTrue finds a missing posting
			acknowledged = f.recordsWith(e.Body)
		}
		found = append(found, f.uncommitted(e, e.Ended, acknowledged...)...)
	}
	return found
}

// readsAreCommitted checks the same for each record that a process has seen in any way.
func readsAreCommitted(f *facts) (found []violation) {
	for _, e := range f.all(handled, failed, followed) {
		found = append(found, f.uncommitted(e, e.start(), record{ID: e.ID, Body: e.Body})...)
	}
	for _, e := range f.all(windowed) {
		found = append(found, f.uncommitted(e, e.Ended, e.Records...)...)
	}
	for _, e := range f.all(appended, inspected) {
		seen := f.recordsWith(e.Seen.Last)
		if e.Conflict && !e.To.IsZero() {
			seen = []record{{ID: e.To, Body: f.bodyByID[e.To]}}
		}
		found = append(found, f.uncommitted(e, e.Ended, seen...)...)
	}
	return found
}

// uncommitted finds the records of a call that were not archived at a moment, or that the log lacks.
func (f *facts) uncommitted(call entry, moment int64, records ...record) (found []violation) {
	next := sort.Search(len(f.marks), func(i int) bool { return moment < f.marks[i].Began })
	for _, r := range records {
		v := violation{id: r.ID, body: r.Body, at: call.Ended}
		switch {
		case !slices.Contains(f.idsByBody[r.Body], r.ID) && !f.removedOnPurpose(r):
			v.text = "the log does not have it: " + call.String()
		case next < len(f.marks) && f.marks[next].ID.Less(r.ID):
			v.text = call.String() + ", and then the archive had not reached it: " + f.marks[next].String()
		default:
			continue
		}
		found = append(found, v)
	}
	return found
}

// recordsWith returns the records of the log that have a body.
func (f *facts) recordsWith(body string) (records []record) {
	for _, at := range f.idsByBody[body] {
		records = append(records, record{ID: at, Body: body})
	}
	return records
}

// removedOnPurpose reports whether a record has expired, or belongs to a key that was erased.
func (f *facts) removedOnPurpose(r record) bool {
	return !f.expired.Less(r.ID) || f.erasedKeys[cmp.Or(r.Key, f.requests[r.Body].Key)]
}
