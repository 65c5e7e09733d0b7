package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// sound is a history in which everything is as it should be. The main stream has five records, one a
// second, and three of them are archived. Each other stream has one record, and keyedStream an idempotent one too.
func sound() []entry {
	var (
		h       []entry
		records []record
	)
	for n := range 5 {
		at := time.Date(2026, 1, 1, 0, 0, n, 0, time.UTC)
		after, _ := bounds(at, at)
		r := record{ID: after.Next().Next(), Body: fmt.Sprint("record ", n)}
		t := at.UnixMicro()
		records = append(records, r)
		h = append(h,
			entry{What: appended, By: "writer.1", Began: t, Ended: t + 10, Reply: ok, ID: r.ID, Body: r.Body},
			entry{What: handled, By: "member.1", Began: t + 15, Ended: t + 20, Group: "a", ID: r.ID, Body: r.Body},
			entry{What: handled, By: "member.1", Began: t + 15, Ended: t + 20, Group: "b", ID: r.ID, Body: r.Body},
			entry{What: followed, By: "keeper.1", Ended: t + 20, ID: r.ID, Body: r.Body},
			entry{What: followed, By: browser, Ended: t + 20, ID: r.ID, Body: r.Body})
	}
	last := h[len(h)-1]
	h = append(h, entry{What: startedAtEnd, By: "member.1", Ended: last.Ended - 100, Group: newGroup, To: records[3].ID},
		entry{What: handled, By: "member.1", Ended: last.Ended, Group: newGroup, ID: last.ID, Body: last.Body})
	end := last.Ended + 10
	add := func(e entry) {
		e.Began, e.Ended = end, end+1
		h = append(h, e)
	}
	for _, j := range []job{
		{By: "writer", Writers: 1},
		{By: "member", Groups: groups},
		{By: "keeper", Archive: "file", Read: true, Writers: 1, Keep: 20, ArchiveBatch: 20},
		{By: "plain", Stream: plainStream, Keep: 20},
	} {
		add(entry{What: assigned, By: j.By, Job: &j})
		add(entry{What: condition, By: j.By + ".1", Stream: j.Stream, Reply: ok})
	}
	logs := map[string][]record{"": records}
	add(entry{What: marked, By: "keeper.1", ID: records[2].ID, To: records[2].ID})
	add(entry{What: inRedisAtEnd, Records: records[2:]})
	add(entry{What: archived, Reply: ok, Records: records[:3]})
	for _, stream := range []string{plainStream, briefStream, keyedStream, privateStream} {
		r := record{ID: last.ID, Body: "other", Key: keptKey}
		logs[stream] = []record{r}
		add(entry{What: appended, Stream: stream, By: "keeper.1", Reply: ok, ID: r.ID, Body: r.Body, Key: r.Key})
		if stream == keyedStream {
			r = record{ID: r.ID.Next(), Body: "payload", Key: "idempotent"}
			logs[stream] = append(logs[stream], r)
			for _, call := range []string{"first", "repeat"} {
				add(entry{What: accepted, Stream: stream, By: "keeper.1", Reply: ok, ID: r.ID, Body: call, Key: r.Key, IdempotencyKey: "x", Payload: r.Body, Duplicate: call == "repeat"})
			}
		}
		for _, group := range groupsOf[stream] {
			for _, r := range logs[stream] {
				add(entry{What: handled, Stream: stream, By: "member.1", Group: group, ID: r.ID, Body: r.Body})
			}
		}
		add(entry{What: marked, Stream: stream, ID: r.ID})
		add(entry{What: inRedisAtEnd, Stream: stream})
		add(entry{What: archived, Stream: stream, Reply: ok, Records: logs[stream]})
	}
	add(entry{What: erased, Stream: privateStream, Key: "nothing"})
	posted := record{ID: records[0].ID, Body: "posted", Key: "account", Posting: posting{Body: "posted"}}
	logs[ledgerStream] = []record{posted}
	for _, e := range []entry{
		{What: appended, Reply: ok, Key: posted.Key, Body: posted.Body},
		{What: handled, Group: delayedGroup, ID: posted.ID, Body: posted.Body},
		{What: inspected, Reply: ok, Key: posted.Key, Seen: account{Last: posted.Body}, Final: true},
		{What: erasing, Key: "nothing"},
		{What: erased, Key: "nothing"},
		{What: marked, ID: posted.ID},
		{What: inRedisAtEnd},
		{What: archived, Reply: ok, Records: logs[ledgerStream]},
	} {
		add(in(ledgerStream, e))
	}
	add(entry{What: paused, Stream: keyedStream})
	add(entry{What: resuming, Stream: keyedStream})
	for _, read := range lastReads() {
		read.What, read.By, read.Reply, read.Records = windowed, "keeper.1", ok, logs[read.Stream]
		add(read)
	}
	for _, stream := range archivedStreams {
		add(entry{What: uploaded, Stream: stream, Reply: ok, Records: logs[stream]})
		add(entry{What: letters, Stream: stream, Reply: ok})
		for _, group := range groupsOf[stream] {
			add(entry{What: positioned, Stream: stream, Group: group, ID: logs[stream][len(logs[stream])-1].ID})
		}
	}
	return h
}

// first returns the first entry of a kind.
func first(h []entry, what string) *entry {
	return &h[slices.IndexFunc(h, func(e entry) bool { return e.What == what })]
}

// An edit makes another history of a sound one.
type edit = func(h []entry) []entry

// then adds entries, a microsecond apart, behind the first append. Began and Ended in them are
// relative to their place, and a zero Ended is right after Began.
func then(more ...entry) edit {
	return func(h []entry) []entry {
		at := h[0].Ended + 20
		for _, e := range more {
			at += 2
			e.Began, e.Ended = at+e.Began, at+max(e.Began, e.Ended)+1
			h = append(h, e)
		}
		return append(h, entry{What: noted, Ended: at + 100*second})
	}
}

// thenSorted is like then, but sorts the history by time, which the samples of positions require.
func thenSorted(more ...entry) edit {
	return func(h []entry) []entry {
		h = then(more...)(h)
		slices.SortStableFunc(h, func(a, b entry) int { return cmp.Compare(a.Ended, b.Ended) })
		return h
	}
}

// change changes the first entry of a kind.
func change(what string, f func(*entry)) edit {
	return func(h []entry) []entry {
		f(first(h, what))
		return h
	}
}

func without(matches func(entry) bool) edit {
	return func(h []entry) []entry { return slices.DeleteFunc(h, matches) }
}

func in(stream string, e entry) entry {
	e.Stream = stream
	return e
}

// hollow are edits that take the evidence out of any clean history, and the rule that has to notice.
var hollow = []struct {
	name string
	edit edit
	rule string
}{
	{"no follower gets a record", without(func(e entry) bool { return e.What == followed }), everyFollower},
	{"every read fails", func(h []entry) []entry {
		for i := range h {
			if h[i].What == windowed {
				h[i].Reply, h[i].Records = rejected, nil
			}
		}
		return h
	}, evidence},
	{"the group without an archive handles nothing, and one report covers that", func(h []entry) []entry {
		h = slices.DeleteFunc(h, func(e entry) bool { return e.What == handled && e.Stream == plainStream })
		return slices.Insert(h, 1, entry{What: lost, By: "plain.1", Stream: plainStream, Group: "a", To: lastID, Ended: h[0].Ended})
	}, withoutArchive},
	{"the FromNew group gets nothing, and one event names the last record", func(h []entry) []entry {
		h = slices.DeleteFunc(h, func(e entry) bool { return e.What == handled && e.Group == newGroup })
		return slices.Insert(h, 1, entry{What: startedAtEnd, By: "member-1.9", Group: newGroup, To: lastID, Ended: h[0].Ended})
	}, everyGroup},
	{"the positions never advance", func(h []entry) []entry {
		for i := range h {
			if h[i].What == positioned {
				h[i].ID = id{}
			}
		}
		return h
	}, truePositions},
}

// rejectsHollow checks that the rules reject each hollow edit of a clean history.
func rejectsHollow(t *testing.T, clean []entry) {
	t.Helper()
	for _, test := range hollow {
		r := rules[slices.IndexFunc(rules, func(r rule) bool { return r.name == test.rule })]
		if len(r.broken(indexHistory(test.edit(slices.Clone(clean))))) == 0 {
			t.Errorf("%s: the rule %q passes", test.name, test.rule)
		}
	}
}

func TestNoRulePassesWithoutEvidence(t *testing.T) {
	t.Parallel()
	rejectsHollow(t, sound())
	for _, what := range []string{assigned, marked, inRedisAtEnd, uploaded, letters, erased, condition, positioned, paused, resuming, accepted} {
		if checkHistory(without(func(e entry) bool { return e.What == what })(sound())).Broken[evidence] == 0 {
			t.Errorf("a history without any entry %q passes", what)
		}
	}
}

func TestRules(t *testing.T) {
	t.Parallel()
	base := sound()
	one, hole := base[0], base[0].ID.Next()
	var (
		flush          = entry{What: faulted, Since: everything}
		repeat         = base[1]
		wipe           = entry{What: faulted, Since: everything, Target: "writer"} // does not interrupt the member
		rollback       = entry{What: recovered, By: "keeper.1", Diverged: true}
		finished       = entry{What: positioned, Group: "a", ID: one.ID}
		lowered        = entry{What: positioned, Group: "a"}
		gone           = func(by string) entry { return entry{What: appended, By: by, Reply: ok, ID: hole, Body: "gone"} }
		report         = func(by string) entry { return entry{What: lost, By: by, After: one.ID, To: hole} }
		longFlush      = entry{What: faulted, Since: everything, Began: -second, Ended: second}
		belowWatermark = entry{What: lost, By: "keeper.1", After: one.ID, To: hole, Text: "they were appended below the archive's watermark"}
		doubt          = func(by string) entry { return entry{What: lost, By: by, To: hole, Uncertain: true} }
		exit           = func(by string, after int64) entry { return entry{What: exited, By: by, Began: after} }
		faultOf        = func(who string, after int64) entry { return entry{What: faulted, Target: who, Began: after} }
		outage         = func(who string) entry { return entry{What: faulted, Group: who, Ended: 20 * second} }
		says           = func(by, reply string, after int64) entry {
			return entry{What: condition, By: by, Reply: reply, Began: after}
		}
		slow     = entry{What: appended, Stream: "other", By: "slow.1", Reply: ok, Began: 5 * second, Ended: 5*second + second/4}
		stop     = entry{What: faulted, Reply: stopping, Target: "keeper", Began: -10, Ended: 100}
		secret   = record{ID: hole, Body: "secret", Key: "ada"}
		toErase  = entry{What: appended, Stream: privateStream, By: "keeper.1", Reply: ok, ID: hole, Body: secret.Body, Key: secret.Key}
		begin    = entry{What: erasing, Stream: privateStream, By: "keeper.1", Key: secret.Key}
		erasure  = entry{What: erased, Stream: privateStream, By: "keeper.1", Key: secret.Key}
		inBackup = entry{What: backedUp, Stream: privateStream, Reply: ok, Records: []record{secret}}
		readsIt  = func(by string, after int64) entry {
			return entry{What: windowed, Stream: privateStream, By: by, Began: after, Reply: ok, To: hole, Records: []record{secret}}
		}
	)
	repeat.Began, repeat.Ended = 0, 0
	for _, test := range []struct {
		name   string
		edit   edit
		broken string // the names of the broken rules, joined
	}{
		{"nothing", then(), ""},
		{"a process ended", then(entry{What: died}), "no process ends or hangs because of a fault"},

		{"a record is gone", then(gone("writer.1")), present + everyLoss},
		{"a record is in Redis only, below the end of the archive", func(h []entry) []entry {
			a, l := first(h, archived), first(h, inRedisAtEnd)
			a.Records, l.Records = a.Records[1:], slices.Concat(a.Records[:1], l.Records)
			return h
		}, present + everyLoss + nothingAdded + exactBucket},
		{"a rejected record is there", change(appended, func(e *entry) { e.Reply = rejected }), "a rejected record is not in the log"},
		{"a record is there twice", change(inRedisAtEnd, func(e *entry) {
			e.Records = append(slices.Clone(e.Records), record{ID: e.Records[2].ID.Next(), Body: one.Body})
		}), single + everyGroup + truePositions + everyFollower + exactBucket},
		{"ids go back", change(appended, func(e *entry) { e.Began, e.Ended = e.Began+second+20, e.Ended+second+20 }), "a later append has a higher id"},
		{"an append stays uncertain without the archive", change(appended, func(e *entry) { e.Reply = uncertain }), ""},
		{"an append stays uncertain with the archive", change(appended, func(e *entry) { e.Reply, e.By = uncertain, "keeper.1" }), knownOutcome},
		{"a handler gets other fields", change(handled, func(e *entry) { e.Altered = "x" }), sameFields},

		{"its writer reports a loss", then(gone("keeper.1"), flush, report("keeper.1")), ""},
		{"a loss is not reported", then(gone("writer.1"), flush), everyLoss},
		{"a loss with keys is not reported", then(in(keyedStream, gone("writer.1")), flush), everyLoss},
		{"only another process reports a loss", then(gone("keeper.1"), flush, doubt("writer.1")), everyLoss},
		{"a writer without the archive reports too much", then(gone("writer.1"), flush, doubt("writer.1")), ""},
		{"a writer with the archive reports too much", then(gone("keeper.1"), flush, doubt("keeper.1")), everyLoss},
		{"its writer ends before the check", then(gone("writer.1"), flush, exit("writer.1", 2*second)), ""},
		{"its writer ends after the check", then(gone("writer.1"), flush, exit("writer.1", 9*second)), everyLoss},
		{"its writer ends after slow commands", then(gone("slow.1"), flush, slow, exit("slow.1", 9*second)), ""},
		{"its writer is frozen until it ends", then(gone("writer.1"), flush, entry{What: faulted, Target: "writer", Ended: 8 * second}, exit("writer.1", 9*second)), ""},
		{"another process ends before the check", then(gone("writer.1"), flush, exit("keeper.1", 0)), everyLoss},
		{"Redis comes back with it, and the archiver reports it", then(gone("writer.1"), flush, entry{What: faulted, Since: one.Began}, report("keeper.1")), ""},
		{"Redis comes back with it, and no process reports it", then(gone("writer.1"), flush, entry{What: faulted, Since: one.Began}), everyLoss},
		{"a writer without the archive appends below the watermark", then(gone("writer.1"), longFlush, belowWatermark), ""},
		{"Redis loses a record before the first fold, and the archiver reports it", then(gone("writer.1"), flush, report("keeper.1")), ""},
		{"a writer with the archive does so", then(gone("keeper.2"), longFlush, belowWatermark), everyLoss},
		{"a loss is reported of what is there", then(entry{What: lost, To: one.ID}), trueLosses},
		{"a doubt has no cause", then(doubt("writer.1")), trueLosses},
		{"a loss is reported of nothing", then(flush, report("keeper.1")), trueLosses},

		{"a group lacks a record", func(h []entry) []entry { return slices.Delete(h, 1, 2) }, everyGroup},
		{"a new group skips more than it said", change(startedAtEnd, func(e *entry) { e.To = one.ID }), everyGroup},
		{"a new group begins again without a loss", change(startedAtEnd, func(e *entry) { e.By = "member.2" }), everyGroup},
		{"a new group begins again after a loss", func(h []entry) []entry {
			first(h, startedAtEnd).By = "member.2"
			return then(flush)(h)
		}, ""},
		{"a new group begins again although the archive had its position", func(h []entry) []entry {
			return slices.Insert(then(flush)(h), 1, entry{What: positioned, Group: newGroup, Ended: one.Ended})
		}, everyGroup},
		{"a good record is a dead letter", then(entry{What: letters, Reply: ok, Records: []record{{Body: one.Body}}}), everyLetter},
		{"without an archive, a record is skipped", then(in(plainStream, gone("plain.1"))), withoutArchive},
		{"without an archive, a skip is reported", then(in(plainStream, gone("plain.1")), entry{What: lost, Stream: plainStream, By: "plain.1", Group: "a", To: hole, Began: 5 * second}), ""},
		{"without an archive, a skip is reported long after", then(in(plainStream, gone("plain.1")), entry{What: lost, Stream: plainStream, By: "plain.1", Group: "a", To: hole, Began: 50 * second}), withoutArchive},
		{"without an archive, a record is written twice", then(entry{What: handled, Stream: plainStream, Group: "a", ID: hole, Body: "other"}), withoutArchive},

		{"a group repeats without a fault", then(repeat), fewRedeliveries},
		{"a group repeats after a fault of its member", then(faultOf("member", 0), repeat), ""},
		{"a group repeats too much after a fault", then(append([]entry{faultOf("member", 0)}, slices.Repeat([]entry{repeat}, 4*batch)...)...), fewRedeliveries},
		{"a group repeats after a fault of another process", then(faultOf("writer", 0), repeat), fewRedeliveries},
		{"a group repeats long before a fault", then(repeat, faultOf("member", 20*second)), fewRedeliveries},
		{"a group repeats after a clean stop", then(entry{What: stopped, Reply: ok}, entry{What: faulted, Reply: stopping, Target: "member", Began: -10}, repeat), fewRedeliveries},
		{"a rollback follows a loss", then(wipe, rollback, repeat), ""},
		{"a rollback follows a fault of the archiver", then(faultOf("keeper", 0), rollback, repeat), fewRedeliveries},
		{"the position is lowered only after a loss", thenSorted(finished, wipe, lowered, repeat), keptPositions},

		{"a follower lacks a record", func(h []entry) []entry { return slices.Delete(h, 3, 4) }, everyFollower},
		{"the follower over HTTP lacks a record", func(h []entry) []entry { return slices.Delete(h, 4, 5) }, everyFollower},
		{"a follower is given a record twice", func(h []entry) []entry { return slices.Insert(h, 4, h[3]) }, everyFollower},
		{"a window lacks a record", change(windowed, func(e *entry) { e.Records = slices.Delete(slices.Clone(e.Records), 1, 2) }), wholeWindows},
		{"a window has a record beyond its end", change(windowed, func(e *entry) { e.To = one.ID }), nothingAdded},
		{"a window has an invented record", then(entry{What: windowed, Reply: ok, After: one.ID, To: hole, Records: []record{{ID: hole, Body: "invented"}}}, flush), nothingAdded},
		{"a read fails without a fault", then(entry{What: windowed, By: "keeper.1", Reply: rejected}), workingReads},
		{"a read fails while the bucket is away", then(faultOf(theArchive, 0), entry{What: windowed, By: "keeper.1", Reply: rejected}), ""},

		{"a record is read before its erasure", then(toErase, readsIt("keeper.1", 0), inBackup, begin, erasure), ""},
		{"a record is read after its erasure", then(toErase, begin, erasure, readsIt("keeper.1", 0)), noneErased},
		{"another process reads it at once", then(toErase, begin, erasure, readsIt("reader.1", second)), ""},
		{"another process reads it much later", then(toErase, begin, erasure, readsIt("reader.1", 9*second)), noneErased},
		{"Redis comes back with it", then(toErase, begin, erasure, entry{What: faulted, Since: one.Began}, readsIt("keeper.1", 0)), ""},
		{"a backup has it", then(toErase, begin, erasure, inBackup), cleanBackup},
		{"a record is gone without an erasure", then(toErase), exactKept},

		{"a stop leaves records behind", func(h []entry) []entry {
			h[15].By = "keeper.1"
			return then(stop, entry{What: stopped, By: "keeper.1", Reply: ok}, entry{What: marked, By: "keeper.1", ID: one.ID})(h)
		}, cleanStop},
		{"a stop fails", then(stop, entry{What: stopped, By: "keeper.1", Reply: rejected}), cleanStop},
		{"a stop fails after another fault", then(faultOf(theArchive, -20), stop, entry{What: stopped, By: "keeper.1", Reply: rejected}), ""},
		{"Redis is not trimmed", then(entry{What: inRedisAtEnd, Stream: plainStream, Records: make([]record, 300)}), boundedRedis},
		{"the watermark moves back", then(entry{What: marked, Began: 9 * second, ID: one.ID}), "the watermark never moves back, and Redis never promises more"},
		{"Redis promises too much", change(marked, func(e *entry) { e.To = lastID }), "the watermark never moves back, and Redis never promises more"},

		{"health says nothing in an outage", then(outage(oneKnow)), trueHealth},
		{"one process knows of an outage", then(outage(oneKnow), says("keeper.1", unhealthy, 5*second), says("keeper.1", ok, 21*second)), ""},
		{"only one knows that Redis is away", then(outage(allKnow), says("keeper.1", unhealthy, 5*second), says("keeper.1", ok, 21*second)), trueHealth},
		{"health forgets an outage", then(outage(oneKnow), says("keeper.1", unhealthy, 5*second), says("keeper.1", ok, 15*second)), trueHealth},
		{"health stays bad", change(condition, func(e *entry) { e.Reply = unhealthy }), trueHealth},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := indexHistory(test.edit(sound()))
			for _, r := range rules {
				if found := r.broken(f); len(found) > 0 != strings.Contains(test.broken, r.name) {
					t.Errorf("%s: %+v", r.name, found)
				}
			}
		})
	}
}

func TestReadBeyondTheEndIsAllowedOnlyUntilTheNextAppend(t *testing.T) {
	start := sound()[0].ID
	write := entry{What: appended, Reply: ok, Body: "lost", ID: start, Began: 10, Ended: 11}
	wipe := entry{What: faulted, Since: everything, Began: 20, Ended: 21}
	next := entry{What: appended, Reply: ok, Body: "next", ID: start.Next(), Began: 30, Ended: 31}
	watermark := entry{What: marked, ID: start, Began: 12, Ended: 13}
	read := entry{What: windowed, After: start.Prev(), Text: "beyond the end", Began: 40, Ended: 41}
	for name, test := range map[string]struct {
		history []entry
		allowed bool
	}{
		"after a loss":            {[]entry{write, wipe, read}, true},
		"without a loss":          {[]entry{write, read}, false},
		"the record was archived": {[]entry{write, watermark, wipe, read}, false},
		"after another append":    {[]entry{write, wipe, next, read}, false},
	} {
		if got := indexHistory(test.history).startsAtLostRecord(read); got != test.allowed {
			t.Errorf("%s: allowed is %t, want %t", name, got, test.allowed)
		}
	}
}
