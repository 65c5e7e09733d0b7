package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// rule checks one guarantee.
type rule struct {
	name string
	// broken returns the violations of the rule, earliest first.
	broken check
	// early is true if the rule does not need the final content of the log.
	early bool
}

// These are the names of the rules that other files refer to.
const (
	present         = "an acknowledged record is in the log, where the reply said"
	noHang          = "no process ends or hangs because of a fault"
	single          = "no record is in the log twice"
	everyLoss       = "the process that appended a lost record reports it"
	trueLosses      = "a report of a loss is true, and has a cause"
	evidence        = "the history has what the other rules need"
	sameFields      = "a record has the fields that were appended, and a reader sees no reserved one"
	knownOutcome    = "with the archive, each append gets an outcome"
	workingReads    = "a read fails only near a fault"
	cleanStop       = "a stop succeeds, and archives what the process has appended"
	boundedRedis    = "retention bounds what Redis holds"
	noneErased      = "no read returns an erased record"
	exactKept       = "an erasure leaves the records of other keys"
	cleanBackup     = "a backup has no bytes of an erased record"
	wholeBackup     = "a backup has the archived records, and no half of an atomic append"
	everyGroup      = "every record reaches every group"
	fewRedeliveries = "records are repeated only near a fault"
	keptPositions   = "after a loss, a group does not get again what it had finished"
	truePositions   = "the archive has the position of each group"
	keptPause       = "a paused group gets nothing until it is resumed"
	keptCommits     = "an append that is acknowledged with Commit is in the archive"
	committedReads  = "with Commit, no reader sees a record before it is archived"
	trueDuplicates  = "an append says whether it is a repeat"
	samePayload     = "a repeat with other records is rejected, and no other append is"
	everyFollower   = "a follower gets every record once, in order"
	wholeWindows    = "a window holds all its records"
	everyLetter     = "a record that a handler rejects is a dead letter, and no other is"
	withoutArchive  = "without an archive, a record is handled or reported"
	trueHealth      = "health tells the truth within ten seconds"
	wholeBatches    = "an atomic append is in the log whole, or not at all"
	noForks         = "an append with IfLast follows that record in its key"
	oneID           = "appends with one idempotency key have one id"
	keyOrder        = "an ordered group handles the records of each key in order"
	nothingAdded    = "a reader gets only records that were appended, and that it asked for"
	exactBucket     = "the bucket has each record once"
	exactRest       = "records that have not expired are read exactly"
	handledRest     = "a record reaches its group unless it expires"
	soundPostings   = "an entity decides on the events before it, and keeps its invariant"
	trueReplies     = "a command has written its event if it says so, and only then"
	oneRequest      = "the commands with one request id write once, and the others say so"
	currentStates   = "a state and a refusal rest on the newest events, and on no erased one"
	workingCalls    = "a call of an entity fails only by its own panic, or near a fault"
	keptDelay       = "a delayed group gets each record, none early, and none that was erased while it waited"
	noneOverdue     = "expired records leave Redis, archive and bucket"
)

// rules are the promises of evtlog that the chaos test checks.
var rules = []rule{
	{noHang, alive, true},
	{evidence, evidenceIsThere, false},
	{present, both(acknowledgedIsThere), false},
	{keptCommits, ifCommit(commitsAreKept), false},
	{committedReads, ifCommit(readsAreCommitted), false},
	{"a rejected record is not in the log", both(rejectedIsNot), false},
	{single, both(onlyOnce), false},
	{"a later append has a higher id", both(inOrder), false},
	{knownOutcome, both(outcomesAreKnown), false},
	{sameFields, fieldsAreKept, false},
	{everyLoss, on(lossesReported, "", keyedStream, briefStream), false},
	{trueLosses, on(reportsAreTrue, "", keyedStream, briefStream), false},
	{everyGroup, both(groupsGetAll), false},
	{everyLetter, both(lettersAreKept), false},
	{withoutArchive, on(plainIsHandled, plainStream), false},
	{fewRedeliveries, on(redeliveriesHaveCauses, allStreams...), false},
	{keptPositions, on(finishedStaysFinished, archivedStreams...), false},
	{truePositions, both(positionsAreTrue), false},
	{keptPause, keyed(pauseHolds), false},
	{everyFollower, followersGetAll, false},
	{wholeWindows, both(windowsAreWhole), false},
	{"the watermark never moves back, and Redis never promises more", on(watermarkHolds, archivedStreams...), true},
	{workingReads, on(readsSucceed, archivedStreams...), false},
	{boundedRedis, on(redisIsBounded, allStreams...), false},
	{cleanStop, stopsAreClean, false},
	{trueHealth, healthIsTrue, false},
	{wholeBatches, keyed(batchesAreWhole), false},
	{noForks, keyed(conditionsHold), false},
	{oneID, keyed(duplicatesWriteNothing), false},
	{trueDuplicates, keyed(duplicatesAreReported), false},
	{samePayload, keyed(mismatchesAreRejected), false},
	{keyOrder, keyed(keysAreInOrder), false},
	{nothingAdded, on(readsAddNothing, archivedStreams...), false},
	{exactBucket, both(bucketIsExact), false},
	{exactRest, brief(unexpiredIsExact), false},
	{handledRest, brief(unexpiredIsHandled), false},
	{noneOverdue, brief(expiredIsGone), false},
	{noneErased, on(erasedIsGone, privateStream), false},
	{exactKept, on(keptIsExact, privateStream), false},
	{cleanBackup, on(backupLacksErased, privateStream), false},
	{wholeBackup, keyed(backupIsWhole), false},
	{soundPostings, accounts(postingsFollowOn), false},
	{trueReplies, accounts(repliesAreTrue), false},
	{oneRequest, accounts(requestsCountOnce), false},
	{currentStates, accounts(statesAreCurrent), false},
	{workingCalls, accounts(callsSucceed), false},
	{keptDelay, accounts(delayHolds), false},
}

// A check returns the violations in the facts of one stream, by default the main stream.
type check = func(*facts) []violation

// on applies a check to each of the given streams.
func on(c check, streams ...string) check {
	return func(f *facts) (found []violation) {
		for _, stream := range streams {
			found = append(found, c(f.of(stream))...)
		}
		return found
	}
}

func keyed(c check) check { return on(c, keyedStream) }
func brief(c check) check { return on(c, briefStream) }
func both(c check) check  { return on(c, "", keyedStream) }

// of returns the facts of one of allStreams. f are those of the main stream.
func (f *facts) of(stream string) *facts {
	return map[string]*facts{"": f, plainStream: f.plain, keyedStream: f.keyed, briefStream: f.brief, privateStream: f.private, ledgerStream: f.ledger}[stream]
}

// evidenceIsThere checks that the history contains the entries that the other rules examine, so
// that no rule passes vacuously.
func evidenceIsThere(f *facts) (found []violation) {
	need := func(stream, what, text string, fits func(entry) bool) {
		if !slices.ContainsFunc(f.of(stream).own, func(e *entry) bool { return e.What == what && fits(*e) }) {
			found = append(found, violation{at: f.end(), text: fmt.Sprintf("the history of %s has no entry %q %s", nameOf(stream), what, text)})
		}
	}
	anyOne := func(entry) bool { return true }
	succeeded := func(e entry) bool { return e.Reply == ok }
	if !f.onDirectory { // every stream of a data directory has an archive
		need(plainStream, appended, "that succeeded", succeeded)
		need(plainStream, inRedisAtEnd, "", anyOne)
		need(plainStream, handled, "", anyOne)
	}
	for _, stream := range archivedStreams {
		need(stream, appended, "that succeeded", succeeded)
		need(stream, inRedisAtEnd, "", anyOne)
		need(stream, marked, "", anyOne)
		need(stream, archived, "that succeeded", succeeded)
		need(stream, uploaded, "that succeeded", succeeded)
	}
	for _, read := range lastReads() {
		need(read.Stream, windowed, "by "+read.Way+" with records, after the last repair", func(e entry) bool {
			return e.Final && e.Way == read.Way && e.Key == read.Key && e.Reply == ok && (len(e.Records) > 0 || e.Stream == briefStream)
		})
	}
	need("", assigned, "of a follower", func(e entry) bool { return e.Job.Read })
	need("", letters, "that succeeded", succeeded)
	need(keyedStream, letters, "that succeeded", succeeded)
	need(briefStream, handled, "", anyOne)
	need(privateStream, erased, "", anyOne)
	need(ledgerStream, erased, "", anyOne)
	need(ledgerStream, handled, "", anyOne)
	need(ledgerStream, inspected, "that succeeded, after the last repair", func(e entry) bool { return e.Final && e.Reply == ok })
	need(keyedStream, paused, "", anyOne)
	need(keyedStream, resuming, "", anyOne)
	need(keyedStream, accepted, "of a repeat", func(e entry) bool { return e.Duplicate })
	for _, stream := range archivedStreams {
		for _, group := range groupsOf[stream] {
			need(stream, positioned, "of group "+group, func(e entry) bool { return e.Group == group })
		}
	}
	// Only the records of an idempotent append have a reserved field.
	need(keyedStream, handled, "of an idempotent append", func(e entry) bool { return f.keyed.isIdempotent(record{Body: e.Body}) })
	need(keyedStream, windowed, "with an idempotent append", func(e entry) bool { return e.Final && slices.ContainsFunc(e.Records, f.keyed.isIdempotent) })
	for name, j := range f.jobs {
		need(j.Stream, condition, "of "+name, func(e entry) bool { return owner(e.By) == name })
		if j.Backup != "" {
			need(privateStream, backedUp, "that succeeded", succeeded)
			need(keyedStream, backedUp, "that succeeded", succeeded)
		}
	}
	return found
}

// alive finds the processes that have ended or hang. The chaos test itself has recorded them.
func alive(f *facts) (found []violation) {
	for _, e := range f.entries {
		if e.What == died || e.What == stuck {
			found = append(found, violation{at: e.Ended, text: e.By + ": " + e.Text})
		}
	}
	return found
}

func acknowledgedIsThere(f *facts) (found []violation) {
	for _, e := range f.replies {
		if e.Reply != ok || f.bodyByID[e.ID] == e.Body {
			continue
		}
		if !f.mayBeLost(e) || f.bodyByID[e.ID] != "" {
			found = append(found, violation{id: e.ID, body: e.Body, at: e.Ended, text: fmt.Sprintf("it was acknowledged, and there is %q", f.bodyByID[e.ID])})
		}
	}
	return found
}

func rejectedIsNot(f *facts) (found []violation) {
	for _, e := range f.replies {
		if places := f.idsByBody[e.Body]; e.Reply == rejected && len(places) > 0 {
			found = append(found, violation{id: places[0], body: e.Body, at: e.Ended, text: "it was rejected, and is there"})
		}
	}
	return found
}

// outcomesAreKnown checks that no append of a process with the archive is uncertain after the last repair.
func outcomesAreKnown(f *facts) (found []violation) {
	for _, e := range f.replies {
		if _, ended := f.exits[e.By]; e.Reply == uncertain && f.hasArchive(e.By) && !ended {
			found = append(found, violation{id: e.ID, body: e.Body, at: e.Ended, text: "it is still uncertain: " + e.Text})
		}
	}
	return found
}

// fieldsAreKept finds the records that any process has seen with other fields. Dead letters have more fields.
func fieldsAreKept(f *facts) (found []violation) {
	for _, e := range f.entries {
		if e.Altered != "" {
			found = append(found, violation{id: e.ID, body: e.Body, at: e.Ended, text: e.By + " was given the fields " + e.Altered})
		}
		for _, r := range e.Records {
			if r.Altered != "" && e.What != letters {
				found = append(found, violation{id: r.ID, body: r.Body, at: e.Ended, text: fmt.Sprintf("it has the fields %s in: %s", r.Altered, e)})
			}
		}
	}
	return found
}

// onlyOnce checks that no record is stored twice. Idempotent appends are checked by
// duplicatesWriteNothing.
func onlyOnce(f *facts) (found []violation) {
	for _, r := range f.log {
		if f.isIdempotent(r) {
			continue
		}
		if places := f.idsByBody[r.Body]; len(places) > 1 && slices.Max(snowflakes(places)) == r.ID.Snowflake() {
			found = append(found, violation{id: r.ID, body: r.Body, at: r.ID.UnixMilli() * 1000, text: fmt.Sprintf("it is there %d times", len(places))})
		}
	}
	return found
}

func snowflakes(ids []id) []uint64 {
	numbers := make([]uint64, len(ids))
	for i, at := range ids {
		numbers[i] = at.Snowflake()
	}
	return numbers
}

// inOrder holds for any two callers: an append that began after another one got a reply
// has a higher ID. Records that Redis has lost do not count.
func inOrder(f *facts) (found []violation) {
	there := slices.DeleteFunc(slices.Clone(f.replies), func(e entry) bool { return e.Reply != ok || f.bodyByID[e.ID] == "" })
	begun := slices.SortedFunc(slices.Values(there), func(a, b entry) int { return int(a.Began - b.Began) })
	var highest entry
	next := 0
	for _, e := range begun {
		for ; next < len(there) && there[next].Ended < e.Began; next++ {
			if highest.ID.Less(there[next].ID) {
				highest = there[next]
			}
		}
		if e.ID.Less(highest.ID) {
			found = append(found, violation{id: e.ID, body: e.Body, at: e.Ended, text: fmt.Sprintf("%s got its reply before, with %s", highest.Body, highest.ID.Entry())})
		}
	}
	return found
}

// end is when the last entry was written.
func (f *facts) end() int64 { return f.entries[len(f.entries)-1].Ended }

// followerWasSetBack reports whether a follower got a BeyondEndError between two records, after a loss of Redis. It
// continues at the end of the log then, so it gets the records again that an archiver was still storing.
func (f *facts) followerWasSetBack(before, after entry) bool {
	if !f.lossBetween(before.Ended, after.Ended) {
		return false
	}
	return slices.ContainsFunc(f.all(noted), func(e entry) bool {
		return e.By == after.By && before.Ended <= e.Ended && e.Ended <= after.Ended && strings.Contains(e.Text, "beyond the end")
	})
}

// followersGetAll checks that each worker that follows, and the browser, gets the whole log in order.
func followersGetAll(f *facts) (found []violation) {
	last := map[string]entry{}
	for _, e := range f.all(followed) {
		if f.bodyByID[e.ID] != e.Body {
			continue // a record that was lost later has no place in the order
		}
		who := owner(e.By)
		if !last[who].ID.Less(e.ID) && !f.followerWasSetBack(last[who], e) {
			found = append(found, violation{id: e.ID, body: e.Body, at: e.Ended, text: fmt.Sprintf("%s was given it behind %s", e.By, last[who].ID.Entry())})
		}
		last[who] = e
	}
	for _, who := range append(f.workers(func(j job) bool { return j.Read }), browser) {
		var next entry // when it got the next record of the log
		for _, r := range slices.Backward(f.log) {
			if given := f.deliveries[who][r.ID]; len(given) > 0 && given[0].Body == r.Body {
				next = given[0]
			} else if !f.mayMiss(r, next) {
				found = append(found, violation{id: r.ID, body: r.Body, at: cmp.Or(next.Ended, f.end()), text: who + " follows, and was not given it"})
			}
		}
	}
	return found
}

// asksFor reports whether a record belongs into a read.
func (e entry) asksFor(at id, key string) bool { return e.holds(at) && (e.Key == "" || e.Key == key) }

// readsAddNothing checks that a read returns only what it asks for. Each record that a process was given
// has an append, and is in the log unless a fault may have taken it.
func readsAddNothing(f *facts) (found []violation) {
	removes := f.stream == briefStream || f.stream == privateStream || f.stream == ledgerStream
	for _, e := range f.all(windowed, followed, handled) {
		records := e.Records
		if e.What != windowed {
			records = []record{{ID: e.ID, Body: e.Body}}
		}
		for _, r := range records {
			v := violation{id: r.ID, body: r.Body, at: e.Ended}
			switch call, known := f.appendOf(r); {
			case e.What == windowed && !e.asksFor(r.ID, r.Key), e.What == windowed && call.Key != r.Key && call.What != "":
				v.text = fmt.Sprintf("it has the key %q, and does not belong into: %s", r.Key, e)
			case !known:
				v.text = "no process has appended it: " + e.String()
			case !removes && f.bodyByID[r.ID] != r.Body && !f.mayBeLost(call):
				v.text = "the log does not have it, and no fault explains that: " + e.String()
			default:
				continue
			}
			found = append(found, v)
		}
	}
	return found
}

// readsSucceed checks that a read fails only near a disruption, while its process reports bad
// health, or because its records expired during the read. A process without the archive also fails
// whenever retention has trimmed its window.
func readsSucceed(f *facts) (found []violation) {
	for _, e := range f.all(windowed) {
		if e.Reply == ok || f.stream == briefStream && !e.ID.IsZero() && expiredAt(e.ID, e.Ended) {
			continue
		}
		if f.startsAtLostRecord(e) || !f.hasArchive(e.By) {
			continue
		}
		if !f.wasDisrupted(e.By, e.Began, e.Ended) && f.undisturbedTime(e.By, e.Began, e.Ended) == e.Ended-e.Began {
			found = append(found, violation{at: e.Ended, text: e.String()})
		}
	}
	return found
}

// startsAtLostRecord reports whether a read was correctly rejected as beyond the end of the log: it starts at a record
// that Redis may have lost, and no append has succeeded since that loss.
func (f *facts) startsAtLostRecord(read entry) bool {
	if !strings.Contains(read.Text, "beyond the end") {
		return false
	}
	appends := f.all(appended)
	return f.allowedBy(func(loss entry) bool {
		isLostStart := func(e entry) bool { return e.ID == read.After.Next() && f.mayLose(loss, e) }
		extendsLog := func(e entry) bool { return e.Reply == ok && loss.Ended < e.Began && e.Ended < read.Began }
		return loss.Began < read.Ended && slices.ContainsFunc(appends, isLostStart) && !slices.ContainsFunc(appends, extendsLog)
	})
}

// maxInRedis returns how many records of a stream Redis may hold at rest. Retention trims whole blocks of 100.
func maxInRedis(archiver job, stream string) int { return int(archiver.keep(stream)) + 200 }

func redisIsBounded(f *facts) (found []violation) {
	var trimmer job
	for _, name := range f.workers(func(j job) bool { return j.Keep > 0 }) {
		trimmer = f.jobs[name] // all have the same retention
	}
	for _, e := range f.all(inRedisAtEnd) {
		if most := maxInRedis(trimmer, f.stream); len(e.Records) > most {
			found = append(found, violation{at: e.Ended, text: fmt.Sprintf("Redis has %d records of %s, and at most %d are due", len(e.Records), nameOf(f.stream), most)})
		}
	}
	return found
}

// stopsAreClean checks that Stop succeeds unless another disruption is near. After that, the archive has each record
// that the process has appended. On a data directory, a failed Stop can lose records, so Stop must always succeed.
func stopsAreClean(f *facts) (found []violation) {
	stops := f.all(stopped)
	for _, fault := range f.faults {
		if fault.Reply != stopping {
			continue
		}
		i := slices.IndexFunc(stops, func(e entry) bool { return fault.Began < e.Ended && e.Ended < fault.Ended })
		if i < 0 {
			found = append(found, violation{at: fault.Ended, text: fault.Body + " has ended before Stop returned"})
			continue
		}
		stop := stops[i]
		if stop.Reply == ok {
			found = append(found, on(func(f *facts) []violation { return f.leftBehind(stop) }, archivedStreams...)(f)...)
		} else if f.onDirectory || !slices.ContainsFunc(f.disruptions, func(d disruption) bool {
			return d.from != fault.Began && d.from < stop.Ended && stop.Began < d.to+2*afterEffects
		}) {
			found = append(found, violation{at: stop.Ended, text: stop.String()})
		}
	}
	return found
}

// leftBehind finds the records of a process that are above the watermark which it has read after its stop.
func (f *facts) leftBehind(stop entry) (found []violation) {
	i := slices.IndexFunc(f.marks, func(m entry) bool { return m.By == stop.By && stop.Ended <= m.Began })
	if i < 0 {
		return nil // it has no archive
	}
	for _, e := range f.replies {
		if e.By == stop.By && e.Reply == ok && f.marks[i].ID.Less(e.ID) && f.bodyByID[e.ID] != "" {
			found = append(found, violation{id: e.ID, body: e.Body, at: stop.Ended, text: stop.By + " has stopped, and it is not archived"})
		}
	}
	return found
}

// windowsAreWhole checks that a window holds what was acknowledged before the read began,
// and everything below its newest record.
func windowsAreWhole(f *facts) (found []violation) {
	replies := map[id][]entry{}
	for _, e := range f.requests {
		if e.Reply == ok {
			replies[e.ID] = append(replies[e.ID], e)
		}
	}
	for _, e := range f.all(windowed) {
		if e.Reply != ok {
			continue
		}
		there := map[id]bool{}
		var newest id
		for _, r := range e.Records {
			if !newest.Less(r.ID) {
				found = append(found, violation{id: r.ID, body: r.Body, at: e.Ended, text: e.By + " read it out of order"})
			}
			there[r.ID], newest = true, r.ID
		}
		for _, r := range f.between(e.After, e.To) {
			if !e.asksFor(r.ID, r.Key) || there[r.ID] || f.appendedBelowLost(r, e) {
				continue
			}
			visible := slices.ContainsFunc(replies[r.ID], func(reply entry) bool { return f.wasVisible(reply, e) })
			if (r.ID.Less(newest) || visible) && !f.mayMiss(r, e) {
				found = append(found, violation{id: r.ID, body: r.Body, at: e.Ended, text: fmt.Sprintf("it is missing in: %s", e)})
			}
		}
	}
	return found
}

// wasVisible reports whether a read must return the record of an acknowledged append. With Commit, a
// process without the archive reads up to the published watermark, which can follow the acknowledgement.
func (f *facts) wasVisible(reply, read entry) bool {
	endsAtPublished := f.commit && read.What == windowed && !f.hasArchive(read.By)
	return reply.Ended < read.Began && !endsAtPublished
}

func watermarkHolds(f *facts) (found []violation) {
	ended := slices.Clone(f.marks)
	slices.SortFunc(ended, func(a, b entry) int { return int(a.Ended - b.Ended) })
	var highest id
	next := 0
	for _, e := range f.marks {
		for ; next < len(ended) && ended[next].Ended < e.Began; next++ {
			if highest.Less(ended[next].ID) {
				highest = ended[next].ID
			}
		}
		if e.ID.Less(highest) {
			found = append(found, violation{id: e.ID, at: e.Ended, text: fmt.Sprintf("%s was told %s, it had been %s", e.By, e.ID.Entry(), highest.Entry())})
		}
		if e.ID.Less(e.To) {
			found = append(found, violation{id: e.To, at: e.Ended, text: fmt.Sprintf("Redis says %s is archived, the archive says %s", e.To.Entry(), entryID(e.ID))})
		}
	}
	return found
}

// healthIsTrue checks outages. During one of Redis, all processes have to report it, and
// during one of the archive, at least one. In the end all have to be ready again.
func healthIsTrue(f *facts) (found []violation) {
	for _, fault := range f.faults {
		if fault.Group == "" {
			continue
		}
		var silent []string
		for _, name := range f.workers(func(job) bool { return true }) {
			if !f.reportsOutage(name, fault) {
				silent = append(silent, name)
			}
		}
		if len(silent) == len(f.jobs) || len(silent) > 0 && fault.Group == allKnow {
			found = append(found, violation{at: fault.Ended, text: fmt.Sprintf("%v do not report %q in time", silent, fault.Reply)})
		}
	}
	for _, e := range f.health {
		if e.Reply != ok {
			found = append(found, violation{at: e.Ended, text: fmt.Sprintf("%s says %s, and nothing is broken any more: %s", e.By, e.Reply, e.Text)})
		}
	}
	return found
}

// reportsOutage reports whether a worker has said during an outage that it is unhealthy, and never after ten
// seconds that it is well.
func (f *facts) reportsOutage(name string, outage entry) (aware bool) {
	for i := range f.entries {
		e := &f.entries[i]
		if e.What != condition || owner(e.By) != name || e.Ended < outage.Began || e.Ended > outage.Ended {
			continue
		}
		if e.Reply == ok && e.Ended > outage.Began+10*second+f.slowness(outage.Began, e.Ended) {
			return false
		}
		aware = aware || e.Reply != ok
	}
	return aware
}
