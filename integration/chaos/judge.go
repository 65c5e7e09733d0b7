package main

import (
	"cmp"
	"maps"
	"slices"
	"sort"
	"strings"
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
	*timeline
	stream  string
	entries []entry
	// own are the entries about this stream.
	own []*entry
	// log is what archive and Redis hold in the end, in order; at are the places of each
	// record, and in says which ids there are.
	log []record
	// complete is true once both have been read.
	complete bool
	at       map[string][]id
	in       map[id]string
	// expired is the id up to which records have expired in the end.
	expired id
	// replies are the last replies to each append, in the order of their replies.
	replies []entry
	faults  []entry
	losses  []entry
	rewinds []entry
	marks   []entry
	// positions are what the archive was seen to have of each group, in order.
	positions map[string][]entry
	// health is what each process said last.
	health map[string]entry
	// given are the handled records by group, follower and id.
	given map[string]map[id][]entry
	// letters are the dead letters in the end.
	letters []record
	// requests are the last entries about each append, by body.
	requests map[string]entry
	// payloads have one request for all calls that may have written a payload, from the first call to the last.
	payloads map[string]entry
	// These are the facts of the other streams.
	plain, keyed, brief, private, ledger *facts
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
	// Kinds counts the faults of each kind.
	Kinds map[string]int `json:"kinds"`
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
	for name, count := range n.Kinds {
		sum.Kinds[name] += count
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

// judge applies every rule to a history.
func judge(entries []entry) verdict {
	f := sortOut(entries)
	v := verdict{figures: figures{Seeds: 1, Faults: len(f.faults), Repeats: f.repeats("a") + f.repeats(deadGroup) + f.repeats(newGroup)}}
	v.Acknowledged, v.LongestPause = f.pace()
	v.Broken, v.Kinds, v.Coverage = map[string]int{}, map[string]int{}, coverageOf(f)
	for _, fault := range f.faults {
		v.Kinds[fault.Reply]++
	}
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

// pace returns how many appends to the main stream were acknowledged, and the longest time without one, in ms.
func (f *facts) pace() (acknowledged int, longest int64) {
	var last int64
	for _, e := range f.replies {
		if e.Reply == ok {
			acknowledged++
			longest, last = max(longest, e.Ended-cmp.Or(last, e.Ended)), e.Ended
		}
	}
	return acknowledged, longest / 1000
}

func sortOut(entries []entry) *facts {
	t := timelineOf(entries)
	of := func(stream string) *facts { return factsOf(stream, entries, t) }
	f := of("")
	f.plain, f.keyed, f.brief, f.private = of(plainStream), of(keyedStream), of(briefStream), of(privateStream)
	f.ledger = of(ledgerStream)
	return f
}

// factsOf sorts the entries about one stream, and those about the whole system.
func factsOf(stream string, entries []entry, t *timeline) *facts {
	f := &facts{timeline: t, stream: stream, entries: entries, at: map[string][]id{}, in: map[id]string{}, given: map[string]map[id][]entry{}, health: map[string]entry{}}
	f.requests, f.positions = map[string]entry{}, map[string][]entry{}
	records := map[id]record{}
	for i := range entries {
		if entries[i].Stream == stream {
			f.own = append(f.own, &entries[i])
		} else if entries[i].What != faulted && entries[i].What != condition {
			continue
		}
		e := entries[i]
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
		case positioned:
			f.positions[e.Group] = append(f.positions[e.Group], e)
		case condition:
			f.health[owner(e.By)] = e
		case handled, followed:
			f.give(cmp.Or(e.Group, owner(e.By)), e)
		case living, archived:
			f.complete = f.complete || e.What == archived
			f.expired = later(f.expired, e.After)
			if n := len(e.Records); n > 0 && e.What == archived { // up to its end, readers get only what the archive has
				maps.DeleteFunc(f.in, func(at id, _ string) bool { return at.Less(e.Records[n-1].ID) })
			}
			for _, r := range e.Records {
				f.in[r.ID], records[r.ID] = r.Body, r
			}
		}
	}
	for _, e := range f.requests {
		if e.What == appended {
			f.replies = append(f.replies, e)
		} else if e.What == requested {
			e.Ended = cmp.Or(f.exits[e.By], f.end())
			f.requests[e.Body] = e
		}
	}
	f.payloads = payloadsOf(f.requests)
	slices.SortFunc(f.replies, func(a, b entry) int { return cmp.Compare(a.Ended, b.Ended) })
	for at, body := range f.in {
		f.log = append(f.log, record{ID: at, Body: body, Key: records[at].Key, Posting: records[at].Posting})
		f.at[body] = append(f.at[body], at)
	}
	slices.SortFunc(f.log, func(a, b record) int { return a.ID.Compare(b.ID) })
	return f
}

// all returns the entries of this stream about some topics.
func (f *facts) all(topics ...string) (found []entry) {
	for _, e := range f.own {
		if slices.Contains(topics, e.What) {
			found = append(found, *e)
		}
	}
	return found
}

func (f *facts) give(to string, e entry) {
	if f.given[to] == nil {
		f.given[to] = map[id][]entry{}
	}
	// The history has the entries of different processes in the order of their arrival, not of their time.
	given := f.given[to][e.ID]
	at := sort.Search(len(given), func(i int) bool { return e.Ended < given[i].Ended })
	f.given[to][e.ID] = slices.Insert(given, at, e)
}

// between returns the records of the log with after < id <= to.
func (f *facts) between(after, to id) []record {
	search := func(at id) int {
		return sort.Search(len(f.log), func(i int) bool { return at.Less(f.log[i].ID) })
	}
	from := search(after)
	return f.log[from:max(from, search(to))]
}

// mayBeLost reports whether any fault may have taken the record of an append.
func (f *facts) mayBeLost(e entry) bool {
	return slices.ContainsFunc(f.faults, func(fault entry) bool { return f.mayTake(fault, e) })
}

// mayTake reports whether a fault may have undone an append in Redis while its record was not archived.
func (f *facts) mayTake(fault, e entry) bool {
	return fault.forgets(e, e.ID, f.end()) && !f.archivedBefore(e.ID, fault.Began) && !f.survivesAnyFault(e)
}

// survivesAnyFault reports whether a data directory acknowledged an append with Commit.
func (f *facts) survivesAnyFault(e entry) bool { return f.onDirectory && f.committed(e) }

// forgets reports whether a fault that began by a moment may have undone a call in Redis, which wrote the record at.
func (e entry) forgets(call entry, at id, moment int64) bool {
	if call.Ended <= e.SafeUntil {
		return false
	}
	return e.Since != 0 && e.Since <= call.Ended && call.Began < e.Ended && e.Began <= moment && (e.To.IsZero() || !e.To.Less(at))
}

// appendOf returns the append of a record, with the id of that record. If its writer has ended before it
// could record the append, it returns the last seconds of that process. ok is false if nothing has appended it.
func (f *facts) appendOf(r record) (e entry, ok bool) {
	e, ok = f.requests[r.Body]
	if f.stream == keyedStream {
		e = f.requestOf(r.Body)
		ok = e.What != ""
	}
	if writer, _, _ := strings.Cut(r.Body, "/"); !ok && f.stream != keyedStream {
		e.Ended, ok = f.exits[writer]
		e.Began = e.Ended - 10*second
	}
	e.ID = r.ID
	return e, ok
}

// archivedBefore reports whether the archive was seen to reach an id by a moment.
func (f *facts) archivedBefore(at id, moment int64) bool {
	return slices.ContainsFunc(f.marks, func(m entry) bool { return m.Ended < moment && !m.ID.Less(at) })
}

// story returns the entries that show a violation: all about its record, the losses and
// faults in that time, and the processes that died.
func (f *facts) story(v violation) []entry {
	about := func(e entry) bool {
		return v.body != "" && (e.Body == v.body || e.Once == v.body) || !v.id.IsZero() && e.ID == v.id && e.What != marked && e.What != positioned
	}
	var told []entry
	first := v.at
	for _, e := range f.entries {
		if about(e) {
			first = min(first, cmp.Or(e.Began, e.Ended))
		}
	}
	const margin = 2 * second
	for _, e := range f.entries {
		inTime := e.Ended >= first-margin && cmp.Or(e.Began, e.Ended) <= v.at+margin
		if about(e) || inTime && (e.What == faulted || e.What == lost || e.What == rewound || e.What == died || e.What == exited) {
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
