package main

import (
	"cmp"
	"maps"
	"slices"
)

// violation is something that must not be.
type violation struct {
	rule string
	// id and body are the record that shows it, if it is about one.
	id   id
	body string
	text string
	// at is when it was seen.
	at int64
}

// facts are a whole history, sorted for the rules.
type facts struct {
	stream  string
	entries []entry
	// log is what archive and Redis hold in the end, in order; at are the places of each
	// record, and in says which ids there are.
	log []record
	// complete is true once both have been read.
	complete bool
	at       map[string][]id
	in       map[id]string
	// replies are the last replies to each append, in the order of their replies.
	replies []entry
	faults  []entry
	losses  []entry
	rewinds []entry
	marks   []entry
	// health is what each process said last.
	health map[string]entry
	// given are the handled records by group, follower and id.
	given map[string]map[id][]entry
	// letters are the dead letters in the end.
	letters []record
	// requests are the last entries about each append, by body.
	requests map[string]entry
	// These are the facts of the other streams.
	plain, dead, keyed, brief *facts
}

// figures are the numbers of one seed, or of all.
type figures struct {
	Seeds        int   `json:"seeds"`
	Faults       int   `json:"faults"`
	Acknowledged int   `json:"acknowledged"`
	Missing      int   `json:"missing"`
	Doubled      int   `json:"doubled"`
	Repeats      int   `json:"repeats"`
	Violations   int   `json:"violations"`
	LongestPause int64 `json:"longest_pause_ms"`
	// Broken counts the violations of each rule.
	Broken   map[string]int `json:"broken,omitempty"`
	Coverage coverage       `json:"coverage"`
}

func (sum *figures) add(n figures) {
	sum.Seeds += n.Seeds
	sum.Faults += n.Faults
	sum.Acknowledged += n.Acknowledged
	sum.Missing += n.Missing
	sum.Doubled += n.Doubled
	sum.Repeats += n.Repeats
	sum.Violations += n.Violations
	sum.LongestPause = max(sum.LongestPause, n.LongestPause)
	for name, count := range n.Broken {
		sum.Broken[name] += count
	}
	for name, count := range n.Coverage {
		sum.Coverage[name] += count
	}
}

// verdict is what the judge says of one seed.
type verdict struct {
	figures
	violations []violation
	// story is the piece of history that shows the first violation.
	story []entry
}

// judge applies every rule to the history so far.
func (s *storm) judge() verdict {
	f := sortOut(s.history.all())
	v := verdict{figures: figures{Seeds: 1, Faults: len(f.faults), Repeats: f.repeats("a") + f.repeats(deadGroup) + f.repeats(newGroup)}}
	v.Acknowledged, v.LongestPause = s.history.pace()
	v.Broken, v.Coverage = map[string]int{}, coverageOf(f)
	v.Coverage["snapshots"] = s.snapshots()
	for _, r := range rules {
		if !r.early && !f.complete {
			continue
		}
		for _, broken := range r.broken(f) {
			broken.rule = r.name
			v.violations = append(v.violations, broken)
			v.Broken[r.name]++
		}
	}
	v.Violations, v.Missing, v.Doubled = len(v.violations), v.Broken[present], v.Broken[single]
	if v.Violations > 0 {
		v.story = f.story(v.violations[0])
	}
	return v
}

func sortOut(entries []entry) *facts {
	f := factsOf("", entries)
	f.plain, f.dead = factsOf(plainStream, entries), factsOf(deadStream, entries)
	f.keyed, f.brief = factsOf(keyedStream, entries), factsOf(briefStream, entries)
	return f
}

// factsOf sorts the entries about one stream, and those about the whole system.
func factsOf(stream string, entries []entry) *facts {
	f := &facts{stream: stream, entries: entries, at: map[string][]id{}, in: map[id]string{}, given: map[string]map[id][]entry{}, health: map[string]entry{}}
	f.requests = map[string]entry{}
	keys := map[id]string{}
	for _, e := range entries {
		if e.Stream != stream && e.What != faulted && e.What != condition {
			continue
		}
		switch e.What {
		case letters:
			f.letters = e.Records
		case requested, appended, accepted:
			f.requests[e.Body] = e
		case faulted:
			f.faults = append(f.faults, e)
		case lost:
			f.losses = append(f.losses, e)
		case rewound:
			f.rewinds = append(f.rewinds, e)
		case marked:
			f.marks = append(f.marks, e)
		case condition:
			f.health[owner(e.By)] = e
		case handled, followed:
			f.give(cmp.Or(e.Group, owner(e.By)), e)
		case living, archived:
			f.complete = f.complete || e.What == archived
			if n := len(e.Records); n > 0 && e.What == archived { // up to its end, readers get only what the archive has
				maps.DeleteFunc(f.in, func(at id, _ string) bool { return at.Less(e.Records[n-1].ID) })
			}
			for _, r := range e.Records {
				f.in[r.ID], keys[r.ID] = r.Body, r.Key
			}
		}
	}
	for _, e := range f.requests {
		if e.What == appended {
			f.replies = append(f.replies, e)
		} else if e.What == requested {
			e.Ended = f.killedAt(e)
			f.requests[e.Body] = e
		}
	}
	slices.SortFunc(f.replies, func(a, b entry) int { return cmp.Compare(a.Ended, b.Ended) })
	for at, body := range f.in {
		f.log = append(f.log, record{at, body, keys[at]})
		f.at[body] = append(f.at[body], at)
	}
	slices.SortFunc(f.log, func(a, b record) int { return a.ID.Compare(b.ID) })
	return f
}

// killedAt returns the end of a call without a reply: that of the fault that killed its process.
func (f *facts) killedAt(call entry) int64 {
	for _, fault := range f.faults {
		if fault.kills() && fault.Body == owner(call.By) && call.Began < fault.Ended {
			return fault.Ended
		}
	}
	return f.end()
}

// all returns the entries of this stream about some topics.
func (f *facts) all(topics ...string) (found []entry) {
	for i := range f.entries {
		if e := &f.entries[i]; e.Stream == f.stream && slices.Contains(topics, e.What) {
			found = append(found, *e)
		}
	}
	return found
}

func (f *facts) give(to string, e entry) {
	if f.given[to] == nil {
		f.given[to] = map[id][]entry{}
	}
	f.given[to][e.ID] = append(f.given[to][e.ID], e)
}

// between returns the records of the log with after < id <= to.
func (f *facts) between(after, to id) []record {
	search := func(at id) int {
		i, _ := slices.BinarySearchFunc(f.log, at.Next(), func(r record, at id) int { return r.ID.Compare(at) })
		return i
	}
	from := search(after)
	return f.log[from:max(from, search(to))]
}

// mayBeLost returns the fault that may have taken a record that was acknowledged, and
// that was not archived by then.
func (f *facts) mayBeLost(e entry) (entry, bool) {
	for _, fault := range f.faults {
		if fault.Since == 0 || e.Ended < fault.Since || e.Began > fault.Ended || !fault.To.IsZero() && fault.To.Less(e.ID) {
			continue
		}
		if !f.archivedBefore(e.ID, fault.Began) {
			return fault, true
		}
	}
	return entry{}, false
}

// archivedBefore reports whether the archive was seen to reach an id by a moment.
func (f *facts) archivedBefore(at id, moment int64) bool {
	return slices.ContainsFunc(f.marks, func(m entry) bool { return m.Ended < moment && !m.ID.Less(at) })
}

// story returns the entries that show a violation: all about its record, the losses and
// faults in that time, and the processes that died.
func (f *facts) story(v violation) []entry {
	about := func(e entry) bool {
		return v.body != "" && e.Body == v.body || !v.id.IsZero() && e.ID == v.id && e.What != marked
	}
	var told []entry
	first := v.at
	for _, e := range f.entries {
		if about(e) {
			first = min(first, cmp.Or(e.Began, e.Ended))
		}
	}
	const margin = 2_000_000 // two seconds
	for _, e := range f.entries {
		inTime := e.Ended >= first-margin && cmp.Or(e.Began, e.Ended) <= v.at+margin
		if about(e) || inTime && (e.What == faulted || e.What == lost || e.What == rewound || e.What == died) {
			e.Records = nil
			told = append(told, e)
		}
	}
	slices.SortStableFunc(told, func(a, b entry) int { return cmp.Compare(a.Ended, b.Ended) })
	if len(told) > 30 {
		told = append(told[:15:15], told[len(told)-15:]...)
	}
	return told
}
