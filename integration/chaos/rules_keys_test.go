package main

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"
)

// scene builds the history of one stream, one entry each millisecond.
type scene struct {
	stream  string
	entries []entry
	log     []record
	clock   time.Time
}

func (s *scene) add(e entry) entry {
	s.clock = s.clock.Add(time.Millisecond)
	e.Stream, e.Began, e.Ended = s.stream, s.clock.UnixMicro(), s.clock.UnixMicro()+1
	e.By = cmp.Or(e.By, "keeper.1")
	s.entries = append(s.entries, e)
	return e
}

func (s *scene) useCommit() {
	s.add(entry{What: assigned, By: "committer", Job: &job{Archive: "file", Commit: true}})
}

// write adds an acknowledged append, and its last record.
func (s *scene) write(e entry) record {
	e.What, e.Reply, e.Key, e.Body = appended, ok, "k", s.clock.Format(time.StampMilli)
	for e.Text == "poison" && !isPoison(e.Body) {
		e.Body += "x"
	}
	_, e.ID = bounds(s.clock, s.clock)
	if e.IdempotencyKey != "" {
		e.What, e.Payload = accepted, "payload-"+e.IdempotencyKey
	}
	s.log = append(s.log, record{ID: s.add(e).ID, Body: cmp.Or(e.Payload, e.Body), Key: e.Key})
	return s.log[len(s.log)-1]
}

// writeBelow adds an acknowledged append whose ID is below all earlier IDs, as after the clock has gone back.
func (s *scene) writeBelow() {
	r := s.write(entry{})
	past := s.clock.Add(-time.Second)
	_, r.ID = bounds(past, past)
	s.entries[len(s.entries)-1].ID = r.ID
	s.log = append([]record{r}, s.log[:len(s.log)-1]...)
}

// play adds the entries of steps. Steps about the first and second record end with 1 and 2.
func (s *scene) play(steps string) {
	about := func(what string, n int) func() {
		return func() { s.add(entry{What: what, Group: "a", ID: s.log[n].ID, To: s.log[n].ID, Body: s.log[n].Body}) }
	}
	read := func(what, key string, times int) func() {
		return func() {
			s.add(entry{What: what, Key: key, Reply: ok, To: s.log[len(s.log)-1].ID, Records: slices.Repeat(s.log, times)})
		}
	}
	trim := func(n int) func() { // up to that record
		return func() {
			at := time.UnixMilli(s.log[n].ID.UnixMilli())
			to, _ := bounds(at, at)
			s.add(entry{What: faulted, Reply: trimming, Since: everything, To: to})
		}
	}
	// repeat is another call with the idempotency key of the first record.
	repeat := func(e entry) func() {
		return func() {
			e.What, e.IdempotencyKey, e.Body, e.Payload = cmp.Or(e.What, accepted), "x", s.clock.String(), cmp.Or(e.Payload, "payload-x")
			if !e.Mismatch {
				e.ID = s.log[0].ID
			}
			s.add(e)
		}
	}
	byGroup := func(what, group, by string) func() {
		return func() { s.add(entry{What: what, Group: group, By: by, ID: s.log[0].ID, Body: s.log[0].Body}) }
	}
	for _, j := range []job{{By: "keeper", Archive: "file", ArchiveBatch: 20}, {By: "member"}} {
		s.add(entry{What: assigned, By: j.By, Job: &j})
	}
	for step := range strings.FieldsSeq(steps) {
		map[string]func(){
			"append":                  func() { s.write(entry{}) },
			"append-below":            s.writeBelow,
			"if-none":                 func() { s.write(entry{Conditional: true}) },
			"if1":                     func() { s.write(entry{Conditional: true, After: s.log[0].ID}) },
			"once":                    func() { s.write(entry{IdempotencyKey: "x"}) },
			"commit":                  s.useCommit,
			"undo1":                   func() { s.add(entry{What: lost, To: s.log[0].ID, Uncertain: true, Text: undoneReason}) },
			"conflict2":               func() { s.add(entry{What: appended, Conflict: true, To: s.log[1].ID}) },
			"repeat1":                 repeat(entry{Duplicate: true}),
			"repeat1-as-first":        repeat(entry{}),
			"other-accepted":          repeat(entry{Duplicate: true, Payload: "other"}),
			"other-rejected":          repeat(entry{What: appended, Mismatch: true, Payload: "other"}),
			"same-rejected":           repeat(entry{What: appended, Mismatch: true}),
			"all-repeats":             func() { s.entries[len(s.entries)-1].Duplicate = true },
			"older":                   func() { s.add(entry{What: faulted, Since: s.clock.Add(-2 * time.Second).UnixMicro()}) },
			"pause":                   func() { s.add(entry{What: paused}) },
			"resume":                  func() { s.add(entry{What: resuming}) },
			"paused1":                 byGroup(handled, pausedGroup, "keeper.1"),
			"paused1-without-archive": byGroup(handled, pausedGroup, "member.1"),
			"position1":               about(positioned, 0),
			"handle1-without-archive": byGroup(handled, "a", "member.1"),
			"positions1": func() {
				for _, group := range groupsOf[s.stream] {
					byGroup(positioned, group, "")()
				}
			},
			"half":    func() { s.write(entry{Count: 2}) },
			"poison":  func() { s.write(entry{Text: "poison"}) },
			"reject1": func() { s.add(entry{What: handled, Group: orderedGroup, ID: s.log[0].ID, Body: s.log[0].Body}) },
			"pair": func() {
				head := s.write(entry{Count: 2})
				s.log = []record{{ID: head.ID.Prev(), Body: head.Body + "+1", Key: head.Key}, head}
			},
			"backup1": func() { s.add(entry{What: backedUp, Reply: ok, To: s.log[0].ID, Records: s.log[:1]}) },
			"flush":   func() { s.add(entry{What: faulted, Since: everything}) },
			"delete":  func() { s.add(entry{What: faulted, Reply: deleting, Since: everything}) },
			"trim1":   trim(0), "trim2": trim(1),
			"wait":  func() { s.clock = s.clock.Add(expiry) },
			"gone2": func() { s.log = s.log[:1] },
			"gone1": func() { s.log = s.log[1:] },

			"archive1": about(marked, 0), "archive2": about(marked, 1), "lost1": about(lost, 0),
			"handle1": about(handled, 0), "handle2": about(handled, 1), "fail1": about(failed, 0), "fail2": about(failed, 1),
			"read": read(windowed, "k", 1), "read-none": read(windowed, "k", 0), "read-other": read(windowed, "other", 1),
			"letters": read(letters, "", 1), "backup": read(backedUp, "", 1), "backup-empty": read(backedUp, "", 0),
			"bucket": read(uploaded, "", 1), "bucket-empty": read(uploaded, "", 0), "bucket-twice": read(uploaded, "", 2),
		}[step]()
	}
	s.add(entry{What: archived, Records: s.log})
}

func TestRulesOfKeysAndBucket(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ rule, stream, sound, broken string }{
		{noForks, keyedStream, "if-none if1", "if-none if1 if1"},
		{noForks, keyedStream, "if-none flush gone1 if-none", "if-none flush if-none"},
		{noForks, keyedStream, "if-none if1 trim2 gone1", "if-none if1 flush gone1"},
		{oneID, keyedStream, "once delete gone1 once", "once flush once"},
		{present, keyedStream, "flush append undo1 gone1", "flush append gone1"},
		{present, keyedStream, "flush append undo1 gone1", "flush wait append undo1 gone1"},
		{keptCommits, "", "commit append append archive2", "commit append append archive1"},
		{committedReads, "", "commit append append handle1 archive1", "commit append append handle2 archive1"},
		{committedReads, "", "commit append append read archive2", "commit append append read archive1"},
		{committedReads, keyedStream, "commit append append conflict2 archive2", "commit append append conflict2 archive1"},
		{keptPositions, "", "commit append handle1 wait flush handle1", "append handle1 position1 wait flush handle1-without-archive"},
		{keptPause, keyedStream, "append pause paused1-without-archive", "append pause wait flush paused1-without-archive"},
		{keyOrder, keyedStream, "append flush append handle2 handle1", "append archive1 flush append handle2 handle1"},
		{keyOrder, keyedStream, "append append trim2 handle2", "append append positions1 trim2 handle2"},
		{oneID, keyedStream, "once flush once flush gone2", "once archive1 flush once flush gone2"},
		{oneID, keyedStream, "once repeat1", "once once"},
		{oneID, keyedStream, "once archive1 flush repeat1", "once archive1 flush once"},
		{trueDuplicates, keyedStream, "once repeat1", "once repeat1-as-first"},
		{trueDuplicates, keyedStream, "once", "once all-repeats"},
		{samePayload, keyedStream, "once other-rejected", "once other-accepted"},
		{samePayload, keyedStream, "once repeat1", "once same-rejected"},
		{keptPositions, "", "append handle1 wait flush handle1", "append handle1 position1 wait flush handle1"},
		{keptPositions, "", "append append handle2 position1 wait flush handle2", "append handle1 position1 wait older handle1"},
		{truePositions, "", "append handle1 positions1", "append positions1 handle1"},
		{truePositions, keyedStream, "append positions1", "append append positions1"},
		{keptPause, keyedStream, "append pause flush resume paused1", "append pause flush paused1 resume"},
		{everyLetter, keyedStream, "poison reject1 flush", "poison positions1 reject1 flush"},
		{oneID, keyedStream, "once flush gone1", "once gone1"},
		{wholeBatches, keyedStream, "pair flush", "half flush"},
		{wholeBatches, keyedStream, "half trim1", "half append trim2"},
		{keyOrder, keyedStream, "append append fail1 handle1 handle2 handle1", "append append fail1 fail2 handle1 handle2"},
		{keyOrder, keyedStream, "append handle1", "append fail1"},
		{wholeWindows, keyedStream, "append read", "append read-none"},
		{wholeWindows, keyedStream, "append read flush gone1 append-below", "append read gone1 append-below"},
		{wholeWindows, keyedStream, "append read flush gone1 append-below", "append read flush append-below"},
		{nothingAdded, keyedStream, "append read", "append read-other"},
		{nothingAdded, keyedStream, "append read flush gone1", "append archive1 read flush gone1"},
		{everyLetter, keyedStream, "poison reject1 letters", "poison reject1"},
		{wholeBackup, keyedStream, "pair backup", "pair backup1"},
		{wholeBackup, keyedStream, "append backup", "append backup-empty"},
		{wholeBackup, keyedStream, "append append backup1 archive2", "append append archive2 backup1"},
		{exactBucket, keyedStream, "append bucket", "append bucket-twice"},
		{exactBucket, "", "append bucket", "append bucket-empty"},
		{exactRest, briefStream, "append wait read-none", "append read-none"},
		{exactRest, briefStream, "append bucket", "append bucket-twice"},
		{handledRest, briefStream, "append wait lost1", "append lost1"},
		{noneOverdue, briefStream, "append wait bucket-empty gone1", "append wait bucket gone1"},
	} {
		r := rules[slices.IndexFunc(rules, func(r rule) bool { return r.name == test.rule })]
		for _, steps := range []string{test.sound, test.broken} {
			s := scene{stream: test.stream, clock: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)}
			s.play(steps)
			if found := r.broken(indexHistory(s.entries)); len(found) > 0 != (steps == test.broken) {
				t.Errorf("%s: %s: %+v", r.name, steps, found)
			}
		}
	}
}

func TestCommitAllowsNoExceptionForADataLoss(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ rule, steps string }{
		{present, "append flush gone1"},
		{present, "flush append undo1 gone1"},
		{keptCommits, "once flush gone1"},
		{committedReads, "append handle1-without-archive flush gone1"},
		{nothingAdded, "append read older gone1"},
		{wholeWindows, "append flush read-none"},
		{wholeWindows, "append read flush gone1 append-below"},
		{oneID, "once flush gone1 once"},
		{keyOrder, "append flush append handle2 handle1"},
		{everyLetter, "poison reject1 flush"},
		{trueLosses, "append flush lost1 gone1"},
	} {
		r := rules[slices.IndexFunc(rules, func(r rule) bool { return r.name == test.rule })]
		for _, durability := range []string{"", "commit "} {
			s := scene{stream: keyedStream, clock: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)}
			s.play(durability + test.steps)
			if found := r.broken(indexHistory(s.entries)); len(found) > 0 != (durability != "") {
				t.Errorf("%s: %s%s: %+v", r.name, durability, test.steps, found)
			}
		}
	}
}
