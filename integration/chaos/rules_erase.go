package main

import (
	"fmt"
	"slices"
)

// erasureDelay is how long another process may still return an erased record, by docs/operate/retention.md.
const erasureDelay = 3 * second

// erasures returns the entry of each key that was erased.
func (f *facts) erasures() map[string]entry {
	byKey := map[string]entry{}
	for _, e := range f.all(erased) {
		byKey[e.Key] = e
	}
	return byKey
}

// erasedIsGone checks that no read returns a record after its erasure, and that the bucket loses it.
func erasedIsGone(f *facts) (found []violation) {
	erasures := f.erasures()
	for _, read := range f.all(windowed, uploaded, archived, inRedisAtEnd) {
		for _, r := range read.Records {
			erasure, was := erasures[r.Key]
			if !was || read.Began < erasure.Ended || f.escaped(r, erasure, read) {
				continue
			}
			if read.What != windowed || read.By == erasure.By || f.hadTime(read.By, erasureDelay, erasure.Ended, read.Began) {
				found = append(found, violation{id: r.ID, body: r.Body, at: read.Ended, text: fmt.Sprintf("%s, and it is in: %s", erasure, read)})
			}
		}
	}
	return found
}

// escaped reports whether a fault explains that an erased record is seen again. Redis must have lost the record
// before it was archived, so that no tombstone covers it. An older copy of Redis or a slow archiver then brought it back.
func (f *facts) escaped(r record, erasure, seen entry) bool {
	return (f.mayRevive(erasure, seen.Ended) || f.lostWhileArchiving(r, erasure)) && !f.archivedBefore(r.ID, erasure.Began)
}

// keptIsExact compares each read of privateStream, and its bucket, with the replies to the appends.
func keptIsExact(f *facts) []violation {
	begun := map[string]int64{}
	for _, e := range f.all(erasing) {
		begun[e.Key] = e.Ended
	}
	return f.readsAreExact(func(e entry, moment int64) bool {
		at, was := begun[e.Key]
		return was && at < moment
	})
}

// backupLacksErased checks that a backup does not have the bytes of a record that was erased before it began.
func backupLacksErased(f *facts) (found []violation) {
	erasures := f.erasures()
	for _, backup := range f.all(backedUp) {
		for _, r := range backup.Records {
			if erasure, was := erasures[r.Key]; was && erasure.Ended <= backup.Began && !f.escaped(r, erasure, backup) {
				found = append(found, violation{id: r.ID, body: r.Body, at: backup.Ended, text: fmt.Sprintf("%s, and its bytes are in: %s", erasure, backup)})
			}
		}
	}
	return found
}

// backupIsWhole checks that a backup can be restored, has the log from its floor up to at least the last
// atomic append that was archived, and does not end inside one.
func backupIsWhole(f *facts) (found []violation) {
	for _, backup := range f.all(backedUp) {
		v := violation{id: backup.To, at: backup.Ended}
		want, rest := f.between(backup.After, backup.To), f.between(backup.To, lastID)
		next := slices.IndexFunc(rest, func(r record) bool { return f.requestOf(r.Body).Body == r.Body })
		switch {
		case backup.Reply != ok && !f.wasDisrupted(backup.By, backup.Began, backup.Ended):
			v.text = "it failed, and nothing was broken: " + backup.String()
		case backup.Reply != ok:
			continue
		case !slices.Equal(backup.Records, want):
			v.text = fmt.Sprintf("it has %d records, and they are not the %d of the log: %s", len(backup.Records), len(want), backup)
		case len(rest) > 0 && f.requestOf(rest[0].Body).Body == f.requestOf(f.bodyByID[backup.To]).Body && f.requestOf(rest[0].Body).Body != f.bodyByID[backup.To]:
			v.text = fmt.Sprintf("it ends inside the atomic append of %s: %s", rest[0].Body, backup)
		case next >= 0 && f.archivedBefore(rest[next].ID, backup.Began):
			v.text = fmt.Sprintf("it lacks %s, which was archived before: %s", rest[next].Body, backup)
		default:
			continue
		}
		found = append(found, v)
	}
	return found
}
