package main

import (
	"slices"
	"testing"
)

// onDirectory turns a history into that of a directory plan.
func onDirectory(h []entry, commit bool) []entry {
	keeper := slices.IndexFunc(h, func(e entry) bool { return e.What == assigned && e.By == "keeper" })
	h[keeper].Job.Dir = "data"
	h[keeper].Job.Commit = commit
	return slices.DeleteFunc(h, func(e entry) bool { return e.Stream == plainStream || e.By == "plain" })
}

func TestRulesOnDirectory(t *testing.T) {
	t.Parallel()
	one := sound()[0]
	var (
		missing        = entry{What: appended, By: "keeper.1", Reply: ok, ID: one.ID.Next(), Body: "missing"}
		missingPrivate = in(privateStream, missing)
		missingPosting = entry{What: appended, Stream: ledgerStream, By: "keeper.1", Reply: ok, Key: "account", Body: "missing"}
		kill           = entry{What: faulted, Since: everything, Began: -10, Ended: 100}
		stop           = entry{What: faulted, Reply: stopping, Since: everything, SafeUntil: one.Ended + 100, Began: -10, Ended: 100}
		stopSucceeds   = entry{What: stopped, By: "member.1", Reply: ok}
		stopFails      = entry{What: stopped, By: "member.1", Reply: rejected}
		earlierFault   = entry{What: faulted, Began: -20}
		freeze         = entry{What: stalled, By: "member.1", Ended: 3 * second}
		redelivery     = entry{What: handled, By: "member.2", Group: "a", ID: one.ID, Body: one.Body}
	)
	for _, test := range []struct {
		name           string
		edit           edit
		rule           string
		commit, broken bool
	}{
		{name: "no stream lacks an archive", edit: then(), rule: evidence},
		{name: "a kill loses a record with Batch", edit: then(missing, kill), rule: present},
		{name: "a kill loses an event with Batch", edit: then(missingPosting, kill), rule: trueReplies},
		{name: "a kill loses a record with Commit", edit: then(missingPrivate, kill), commit: true, rule: exactKept, broken: true},
		{name: "a kill loses an event with Commit", edit: then(missingPosting, kill), commit: true, rule: trueReplies, broken: true},
		{name: "a clean stop loses a record", edit: then(missing, stopSucceeds, stop), rule: present, broken: true},
		{name: "a clean stop loses an event", edit: then(missingPosting, stopSucceeds, stop), rule: trueReplies, broken: true},
		{name: "a stop fails after another fault", edit: then(earlierFault, stopFails, stop), rule: cleanStop, broken: true},
		{name: "a kill causes a redelivery", edit: then(kill, redelivery), rule: fewRedeliveries},
		{name: "a freeze leaves a record unfinished at a stop", edit: then(freeze, stopSucceeds, stop, redelivery), rule: fewRedeliveries},
		{name: "a clean stop causes a redelivery", edit: then(stopSucceeds, stop, redelivery), rule: fewRedeliveries, broken: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			violations := checkHistory(onDirectory(test.edit(sound()), test.commit)).Broken[test.rule]
			if broken := violations > 0; broken != test.broken {
				t.Errorf("rule %q is broken: %v, want %v", test.rule, broken, test.broken)
			}
		})
	}
}
