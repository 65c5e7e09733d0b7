package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// ledgerScene builds the history of one account.
type ledgerScene struct {
	scene
	// states are the account before the first posting, and after each one.
	states []account
}

func (s *ledgerScene) state() account { return s.states[len(s.states)-1] }

// post adds a command, and its posting, which is decided on a state.
func (s *ledgerScene) post(e entry, before account, amount int) {
	e.What, e.Key, e.Body = appended, "k", fmt.Sprint("command-", len(s.entries))
	s.add(e)
	p := posting{Body: e.Body, Amount: amount, Before: before, Once: e.IdempotencyKey}
	_, at := bounds(s.clock, s.clock)
	s.log = append(s.log, record{ID: at, Body: e.Body, Key: "k", Posting: p})
	s.states = append(s.states, before.after(p))
}

func (s *ledgerScene) play(steps string) {
	call := func(e entry) {
		e.Key, e.Body = "k", fmt.Sprint("call-", len(s.entries))
		s.add(e)
	}
	var first record
	s.states = []account{{}}
	s.add(entry{What: assigned, By: "keeper", Job: &job{Archive: "file", ArchiveBatch: 20}})
	for step := range strings.FieldsSeq(steps) {
		map[string]func(){
			"post":           func() { s.post(entry{Reply: ok}, s.state(), 10) },
			"post-stale":     func() { s.post(entry{Reply: ok}, s.states[len(s.states)-2], 1) },
			"post-once":      func() { s.post(entry{Reply: ok, IdempotencyKey: "x"}, s.state(), 1) },
			"commit":         s.useCommit,
			"post-uncertain": func() { s.post(entry{Reply: uncertain}, s.state(), 1) },
			"post-rejected":  func() { s.post(entry{Reply: rejected}, s.state(), 1) },
			"repeat": func() {
				call(entry{What: appended, Reply: ok, IdempotencyKey: "x", Duplicate: true, Original: first.Body})
			},
			"refuse-erased":   func() { call(entry{What: appended, Reply: rejected, IdempotencyKey: "x", Erased: true}) },
			"decline-repeat":  func() { call(entry{What: appended, Reply: declined, IdempotencyKey: "x", Seen: s.state()}) },
			"decline":         func() { call(entry{What: appended, Reply: declined, Seen: s.state()}) },
			"decline-stale":   func() { call(entry{What: appended, Reply: declined, Seen: s.states[len(s.states)-2]}) },
			"state":           func() { call(entry{What: inspected, Reply: ok, Seen: s.state()}) },
			"state-empty":     func() { call(entry{What: inspected, Reply: ok}) },
			"panic":           func() { call(entry{What: appended, Reply: rejected, InjectedFailure: applyPanics}) },
			"fail":            func() { call(entry{What: appended, Reply: rejected}) },
			"fail-gap":        func() { call(entry{What: appended, Reply: rejected, Gap: true}) },
			"erase":           func() { call(entry{What: erasing}); call(entry{What: erased}) },
			"gone":            func() { s.log = s.log[1:] },
			"flush":           func() { s.add(entry{What: faulted, Since: everything}) },
			"trim":            func() { s.add(entry{What: faulted, Reply: trimming, Since: everything}) },
			"leap":            func() { s.add(entry{What: faulted, Reply: clockJump, Body: "5s"}) },
			"archive":         func() { s.add(entry{What: marked, ID: s.log[len(s.log)-1].ID}) },
			"wait":            func() { s.clock = s.clock.Add(time.Minute) },
			"handle-delayed1": func() { s.add(entry{What: handled, Group: delayedGroup, ID: first.ID, Body: first.Body}) },
		}[step]()
		if first.Body == "" && len(s.log) > 0 {
			first = s.log[0]
		}
	}
	s.add(entry{What: archived, Reply: ok, Records: s.log})
}

func TestRulesOfEntities(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ rule, sound, broken string }{
		{soundPostings, "post post", "post post post"},
		{soundPostings, "post flush gone post-stale", "post flush post-stale"},
		{currentStates, "post flush state-empty", "commit post flush state-empty"},
		{currentStates, "post-uncertain state flush gone", "commit post-uncertain state flush gone"},
		{oneRequest, "post-once flush decline-repeat", "post-once flush post-once"},
		{soundPostings, "post post trim gone", "post flush post gone"},
		{soundPostings, "post erase gone", "post erase gone post"},
		{trueReplies, "post-uncertain", "post-rejected"},
		{trueReplies, "post flush gone", "post gone"},
		{trueReplies, "commit post flush", "commit post flush gone"},
		{trueReplies, "post erase gone", "post erase"},
		{oneRequest, "post-once repeat", "post-once post-once"},
		{oneRequest, "decline-repeat post-once", "post-once archive flush decline-repeat"},
		{oneRequest, "post-once repeat flush gone", "decline-repeat repeat"},
		{oneRequest, "post-once post repeat", "post post-once repeat"},
		{oneRequest, "post-once erase gone refuse-erased", "post-once erase gone post-once"},
		{oneRequest, "post-once flush gone erase post-once", "post-once refuse-erased"},
		{currentStates, "post decline", "post decline-stale"},
		{currentStates, "state-empty post state", "post archive flush state-empty"},
		{currentStates, "post state erase gone", "post erase gone state"},
		{workingCalls, "panic", "panic fail"},
		{workingCalls, "post trim gone wait fail-gap", "post trim wait fail-gap"},
		{workingCalls, "post trim gone wait fail-gap", "post flush gone wait fail-gap"},
		{workingCalls, "flush fail", "flush wait fail"},
		{keptDelay, "post wait handle-delayed1", "post handle-delayed1"},
		{keptDelay, "post leap handle-delayed1", "post wait"},
		{keptDelay, "post wait handle-delayed1 erase gone", "post erase gone wait handle-delayed1"},
	} {
		r := rules[slices.IndexFunc(rules, func(r rule) bool { return r.name == test.rule })]
		for _, steps := range []string{test.sound, test.broken} {
			s := ledgerScene{scene: scene{stream: ledgerStream, clock: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)}}
			s.play(steps)
			if found := r.broken(indexHistory(s.entries)); len(found) > 0 != (steps == test.broken) {
				t.Errorf("%s: %s: %+v", r.name, steps, found)
			}
		}
	}
}
