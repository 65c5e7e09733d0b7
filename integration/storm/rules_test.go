package main

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// sound is a history in which everything is as it should be: five records, one a
// second; three of them archived.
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
			entry{What: handled, By: "member.1", Ended: t + 20, Group: "a", ID: r.ID, Body: r.Body},
			entry{What: handled, By: "member.1", Ended: t + 20, Group: "b", ID: r.ID, Body: r.Body},
			entry{What: followed, By: "reader.1", Ended: t + 20, ID: r.ID, Body: r.Body})
	}
	last := h[len(h)-1]
	h = append(h, entry{What: startedAtEnd, By: "member.1", Group: newGroup, To: records[3].ID},
		entry{What: handled, By: "member.1", Ended: last.Ended, Group: newGroup, ID: last.ID, Body: last.Body})
	end := h[len(h)-1].Ended + 10
	return append(h,
		entry{What: marked, Began: end, Ended: end + 1, ID: records[2].ID, To: records[2].ID},
		entry{What: windowed, By: "reader.1", Began: end, Ended: end + 1, Reply: ok, To: records[4].ID, Records: records},
		entry{What: living, Ended: end, Records: records[2:]}, entry{What: archived, Ended: end, Records: records[:3]},
		entry{What: condition, By: "writer.1", Ended: end, Reply: ok})
}

// first returns the first entry of a kind.
func first(h []entry, what string) *entry {
	return &h[slices.IndexFunc(h, func(e entry) bool { return e.What == what })]
}

// rewindAfter adds a fault of a process, a rewind, and more repeats than one fault allows.
func rewindAfter(h []entry, process string) []entry {
	first(h, marked).By = "keeper.1"
	at := h[1].Ended
	h = append(h, entry{What: faulted, Body: process, Began: at, Ended: at + 1}, entry{What: rewound, Ended: at + 2})
	return append(h, slices.Repeat(h[1:2], 4*batch)...)
}

func inPlain(e entry) entry {
	e.Stream = plainStream
	return e
}

func TestRules(t *testing.T) {
	poison := entry{What: handled, By: "member.1", Group: deadGroup}
	for !isPoison(poison.Body) {
		poison.Body += "x"
	}
	second := time.Second.Microseconds()
	for _, test := range []struct {
		name string
		// change makes another history of a sound one.
		change func(h []entry) []entry
		broken string // "" if it is sound still
	}{
		{"nothing", func(h []entry) []entry { return h }, ""},
		{"a process ended", func(h []entry) []entry { return append(h, entry{What: died}) }, "no process ends or hangs because of a fault"},
		{"a record is gone", func(h []entry) []entry {
			return append(h, entry{What: appended, By: "writer.1", Reply: ok, Began: h[0].Ended + 1, Ended: h[0].Ended + 2, ID: h[0].ID.Next(), Body: "gone"},
				entry{What: lost, After: h[0].ID, To: h[0].ID.Next()})
		}, present},
		{"a record is in Redis only, below the end of the archive", func(h []entry) []entry {
			a, l := first(h, archived), first(h, living)
			a.Records, l.Records = a.Records[1:], slices.Concat(a.Records[:1], l.Records)
			return append(h, entry{What: lost, To: h[0].ID})
		}, present},
		{"a record is gone with FLUSHALL", func(h []entry) []entry {
			return append(h, entry{What: appended, By: "writer.1", Reply: ok, Began: h[0].Ended + 1, Ended: h[0].Ended + 2, ID: h[0].ID.Next(), Body: "gone"},
				entry{What: lost, After: h[0].ID, To: h[0].ID.Next()}, entry{What: faulted, Since: everything, Began: h[0].Ended + 3, Ended: h[0].Ended + 4})
		}, ""},
		{"a loss is not reported", func(h []entry) []entry {
			return append(h, entry{What: appended, By: "writer.1", Reply: ok, Began: h[0].Ended + 1, Ended: h[0].Ended + 2, ID: h[0].ID.Next(), Body: "gone"},
				entry{What: faulted, Since: everything, Began: h[0].Ended + 3, Ended: h[0].Ended + 4})
		}, exactLosses},
		{"its writer is killed before the check", lostThenKilled("writer"), ""},
		{"another process is killed before the check", lostThenKilled("reader"), exactLosses},
		{"a loss is reported of what is there", func(h []entry) []entry { return append(h, entry{What: lost, To: h[0].ID}) }, exactLosses},
		{"a process without the archive reports too much", func(h []entry) []entry {
			return append(h, entry{What: appended, By: "writer.1", Reply: ok, Began: h[0].Ended + 1, Ended: h[0].Ended + 2, ID: h[0].ID.Next(), Body: "gone"},
				entry{What: lost, To: h[0].ID.Next(), Uncertain: true}, entry{What: faulted, Since: everything, Began: h[0].Ended + 3, Ended: h[0].Ended + 4})
		}, ""},
		{"a process without the archive reports what is there", func(h []entry) []entry { return append(h, entry{What: lost, To: h[0].ID, Uncertain: true}) }, exactLosses},
		{"a loss is reported of nothing", func(h []entry) []entry { return append(h, entry{What: lost, After: h[0].ID, To: h[0].ID.Next()}) }, exactLosses},
		{"a rejected record is there", func(h []entry) []entry { first(h, appended).Reply = rejected; return h }, "a rejected record is not in the log"},
		{"a record is there twice", func(h []entry) []entry {
			l := first(h, living)
			r := record{ID: l.Records[2].ID.Next(), Body: h[0].Body}
			l.Records = append(slices.Clone(l.Records), r)
			return append(h, entry{What: handled, Group: "a", ID: r.ID, Body: r.Body}, entry{What: handled, Group: "b", ID: r.ID, Body: r.Body},
				entry{What: handled, Group: newGroup, ID: r.ID, Body: r.Body}, entry{What: followed, By: "reader.1", ID: r.ID, Body: r.Body})
		}, single},
		{"ids go back", func(h []entry) []entry { h[0].Began, h[0].Ended = h[4].Ended+1, h[4].Ended+2; return h }, "a later append has a higher id"},
		{"a group lacks a record", func(h []entry) []entry { return slices.Delete(h, 1, 2) }, everyGroup},
		{"a new group skips more than it said", func(h []entry) []entry { first(h, startedAtEnd).To = h[0].ID; return h }, everyGroup},
		{"a dead letter is kept", func(h []entry) []entry {
			return append(h, poison, entry{What: letters, Records: []record{{Body: poison.Body}}})
		}, ""},
		{"a dead letter is gone", func(h []entry) []entry { return append(h, poison) }, everyLetter},
		{"a good record is a dead letter", func(h []entry) []entry { return append(h, entry{What: letters, Records: []record{{Body: h[0].Body}}}) }, everyLetter},
		{"without an archive, a record is handled", func(h []entry) []entry { return append(h, inPlain(h[0]), inPlain(h[1])) }, ""},
		{"without an archive, a record is skipped", func(h []entry) []entry { return append(h, inPlain(h[0])) }, withoutArchive},
		{"without an archive, a record is reported", func(h []entry) []entry {
			return append(h, inPlain(h[0]), inPlain(entry{What: lost, Group: "a", To: h[0].ID}))
		}, ""},
		{"without an archive, a record is written twice", func(h []entry) []entry {
			again := inPlain(h[1])
			again.ID = again.ID.Next()
			return append(h, inPlain(h[0]), inPlain(h[1]), again)
		}, withoutArchive},
		{"a follower lacks a record", func(h []entry) []entry { return slices.Delete(h, 3, 4) }, everyFollower},
		{"a follower is given a record twice", func(h []entry) []entry { return slices.Insert(h, 4, h[3]) }, everyFollower},
		{"a window lacks a record", func(h []entry) []entry {
			w := first(h, windowed)
			w.Records = slices.Delete(slices.Clone(w.Records), 1, 2)
			return h
		}, wholeWindows},
		{"a group repeats without a fault", func(h []entry) []entry { return append(h, h[1]) }, fewRepeats},
		{"a rewind follows a fault of the archiver", func(h []entry) []entry { return rewindAfter(h, "keeper") }, ""},
		{"a rewind follows a fault of a member", func(h []entry) []entry { return rewindAfter(h, "member") }, fewRepeats},
		{"the watermark moves back", func(h []entry) []entry {
			m := *first(h, marked)
			m.Began, m.Ended, m.ID, m.To = m.Ended+1, m.Ended+2, h[0].ID, h[0].ID
			return append(h, m)
		}, "the watermark never moves back, and Redis never promises more"},
		{"Redis promises too much", func(h []entry) []entry { first(h, marked).To = first(h, living).Records[2].ID; return h }, "the watermark never moves back, and Redis never promises more"},
		{"health is silent about an outage", func(h []entry) []entry {
			e := first(h, condition).Ended
			return append(h, entry{What: faulted, Group: allKnow, Began: e, Ended: e + 20*second}, entry{What: condition, By: "writer.1", Reply: ok, Ended: e + 15*second})
		}, trueHealth},
		{"one process knows of an outage", func(h []entry) []entry {
			e := first(h, condition).Ended
			return append(h, entry{What: faulted, Group: oneKnow, Began: e, Ended: e + 20*second}, entry{What: condition, By: "writer.1", Reply: ok, Ended: e + 15*second},
				entry{What: condition, By: "keeper.1", Reply: "degraded", Ended: e + 15*second}, entry{What: condition, By: "keeper.1", Reply: ok, Ended: e + 21*second})
		}, ""},
		{"health stays bad", func(h []entry) []entry { first(h, condition).Reply = "degraded"; return h }, trueHealth},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := sortOut(test.change(sound()))
			for _, r := range rules {
				if found := r.broken(f); len(found) > 0 != (r.name == test.broken) {
					t.Errorf("%s: %+v", r.name, found)
				}
			}
		})
	}
}

// lostThenKilled adds a record of the writer that is lost without a report, and the kill of a process.
func lostThenKilled(process string) func([]entry) []entry {
	return func(h []entry) []entry {
		at := h[0].Ended
		return append(h, entry{What: appended, By: "writer.1", Reply: ok, Began: at + 1, Ended: at + 2, ID: h[0].ID.Next(), Body: "gone"},
			entry{What: faulted, Since: everything, Began: at + 3, Ended: at + 4},
			entry{What: faulted, Reply: "kill a process", Body: process, Began: at + 5, Ended: at + 6})
	}
}
