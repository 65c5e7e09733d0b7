package main

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// coverage counts the situations that the rules check, to show that a passing run has exercised
// them.
type coverage map[string]int

func coverageOf(f *facts) coverage {
	c := coverage{}
	count := func(name string, happened bool) {
		n := c[name]
		if happened {
			n++
		}
		c[name] = n // a zero is shown too
	}
	for _, e := range f.keyed.all(appended, accepted, windowed, handled, failed) {
		count("if_last_won", e.Conditional && e.Reply == ok)
		count("conflicts", e.Conflict)
		count("idempotent_repeats", e.What == accepted && e.Duplicate)
		count("mismatches", e.Mismatch)
		count("idempotent_in_pages", (e.Way == byFollow || e.Way == byLongPoll) && slices.ContainsFunc(e.Records, f.keyed.isIdempotent))
		count("key_reads", e.What == windowed && e.Reply == ok && e.Key != "")
		count("ordered_handled", e.What == handled && e.Group == orderedGroup)
		count("ordered_failures", e.What == failed)
	}
	c["repeats_across_wipes"] = f.keyed.duplicatesAcrossWipes()
	for _, e := range f.private.all(erased, backedUp) {
		count("erasures", e.What == erased)
		count("backups", e.What == backedUp && e.Reply == ok)
		count("backups_with_known_bytes", e.What == backedUp && len(e.Records) > 0)
	}
	for _, e := range f.ledger.replies {
		count("commands", e.Reply == ok && !e.Duplicate)
		count("commands_declined", e.Reply == declined)
		count("commands_repeated", e.Duplicate)
		count("commands_uncertain", e.Reply == uncertain)
		count("panics", e.Reply == rejected && (e.InjectedFailure == decidePanics || e.InjectedFailure == applyPanics))
	}
	c["accounts_erased"] = len(f.ledger.all(erased))
	c["accounts_broken"] = len(ledgerOf(f.ledger).unsound)
	c["accounts_from_snapshots"] = len(f.ledger.all(fromSnapshot))
	if f.onDirectory {
		c["evicted"] = f.evicted()
	}
	c["delayed"] = len(f.ledger.deliveries[delayedGroup])
	c["followed_over_http"] = len(f.deliveries[browser])
	for _, fault := range f.faults {
		if fault.Reply == damagingSnapshots {
			c["snapshots_damaged"] += fault.Count
		}
		count("overlapping_faults", slices.ContainsFunc(f.faults, func(other entry) bool { return other.Began < fault.Began && fault.Began < other.Ended }))
		count("wiped_nodes", fault.Reply == wiping)
		count("bucket_outages", fault.Body == theBucket)
		position, _ := f.positionBefore(newGroup, fault.Began)
		count("wipes_with_positions", fault.wipes() && !position.ID.IsZero())
		count("faults_while_idle", f.brief.idleAt(fault.Began))
	}
	for _, stream := range []*facts{f, f.keyed, f.brief} {
		for _, e := range stream.gone() {
			count("lost", e.Reply == ok && f.complete)
			count("lost_and_reported", e.Reply == ok && f.complete && stream.reportedByWriter(e))
		}
		for _, e := range stream.replies {
			count("committed", stream.commit && e.Reply == ok)
		}
		for _, e := range stream.all(uploaded) {
			c["uploaded"] += len(e.Records)
		}
		for _, e := range stream.all(archived) {
			c["only_in_bucket"] += len(stream.between(e.After, e.To))
			for _, a := range stream.replies {
				count("expired", a.Reply == ok && !e.After.Less(a.ID))
			}
		}
	}
	for _, stream := range archivedStreams {
		c.addRecoveries(f.of(stream))
	}
	return c
}

func (c coverage) addRecoveries(f *facts) {
	c["recoveries"] += len(f.all(recovered))
	c["rollbacks"] += len(f.rollbacks)
	for _, e := range f.rollbacks {
		c["undone"] += e.Count
	}
	c["late_writes_after_wipe"] += f.lateWrites(slowAcrossWipe)
	c["late_writes_after_failover"] += f.lateWrites(slowAcrossFailover)
	c["reads_without_archive"] += len(slices.DeleteFunc(f.all(windowed), func(e entry) bool { return f.hasArchive(e.By) || len(e.Records) == 0 }))
}

// lateWrites counts the batches that were read before a recovery, and that the archive accepted after
// that recovery had finished. kind is the name of the fault that held them.
func (f *facts) lateWrites(kind string) (n int) {
	recoveries := f.all(recovered)
	for _, write := range f.all(writeReleased) {
		fault, _ := f.lastLoss(write.Began)
		whileHeld := func(r entry) bool { return write.Began < r.Began && r.Ended < fault.Ended }
		if write.Reply == ok && fault.Reply == kind && slices.ContainsFunc(recoveries, whileHeld) {
			n++
		}
	}
	return n
}

// evicted counts the records that left the in-process Redis long before their retention required it.
func (f *facts) evicted() (n int) {
	for _, trim := range f.all(trims) {
		remaining := f.between(trim.To, f.newestBy(trim.Ended))
		if len(remaining) < inProcessKeep/2 {
			n += trim.Count
		}
	}
	return n
}

// duplicatesAcrossWipes counts the duplicate appends whose original was acknowledged before a wipe,
// so that their idempotency keys must have come from the archive.
func (f *facts) duplicatesAcrossWipes() (n int) {
	for _, calls := range f.idempotentCalls() {
		for _, e := range calls {
			if e.What == accepted && slices.ContainsFunc(calls, func(first entry) bool { return first.ID == e.ID && f.wipedBetween(first, e) }) {
				n++
			}
		}
	}
	return n
}

// wipedBetween reports whether Redis was wiped between two calls.
func (f *facts) wipedBetween(a, b entry) bool {
	return slices.ContainsFunc(f.faults, func(fault entry) bool { return fault.wipes() && a.Ended < fault.Began && fault.Ended < b.Began })
}

// idleAt reports whether the last append before a moment was so long ago that the actors sleep.
func (f *facts) idleAt(moment int64) bool {
	i := slices.IndexFunc(f.replies, func(e entry) bool { return e.Ended > moment })
	return i > 0 && time.Duration(moment-f.replies[i-1].Ended)*time.Microsecond > idleAfter
}

func (c coverage) String() string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(c)) {
		parts = append(parts, fmt.Sprintf("%s=%d", name, c[name]))
	}
	return strings.Join(parts, " ")
}

// snapshots counts the snapshots that the nodes have received.
func (s *runner) snapshots() (count int) {
	for _, n := range s.nodes {
		log, _ := os.ReadFile(filepath.Join(s.dir, n.name+".log"))
		count += bytes.Count(log, []byte(snapshotLine))
	}
	return count
}

// wipes reports whether Redis loses all its keys in a fault.
func (e entry) wipes() bool {
	return e.Since == everything && e.Reply != deleting && e.Reply != trimming
}
