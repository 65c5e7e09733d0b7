package main

import (
	"cmp"
	"maps"
	"slices"
	"sort"
	"strings"
)

// violation is one breach of a rule.
type violation struct {
	rule string
	// id and body identify the affected record, if there is one.
	id   id
	body string
	text string
	// at is when it was seen.
	at int64
}

// facts is the history of one stream, indexed for the rules.
type facts struct {
	*timeline
	stream string
	// commit is true if the stream has Commit durability, which applies to its readers in all processes.
	commit  bool
	entries []entry
	// own are the entries about this stream.
	own []*entry
	// log is the final content of the archive and Redis, in ID order.
	log []record
	// complete is true once both the archive and Redis have been read.
	complete bool
	// idsByBody and bodyByID index log.
	idsByBody map[string][]id
	bodyByID  map[id]string
	// expired is the ID up to which records have expired in the end.
	expired id
	// replies are the last replies to each append, in the order of their replies.
	replies []entry
	faults  []entry
	// dataLosses are the faults in which Redis may have lost data. exceptionCauses is empty with Commit.
	// exceptions.go explains which rules may use them.
	dataLosses, exceptionCauses []entry
	// losses are the loss reports, and rollbacks are the recoveries that found Redis diverged.
	losses, rollbacks []entry
	// marks are the observations of the archive's watermark, in the order of their beginnings.
	marks []entry
	// erasedKeys contains the keys whose erasure has begun.
	erasedKeys map[string]bool
	// positions contains the observations of each group's archived position, oldest first.
	positions map[string][]entry
	// health is what each process said last.
	health map[string]entry
	// deliveries contains all deliveries of each record, by group or follower.
	deliveries map[string]map[id][]entry
	// letters are the dead letters in the end.
	letters []record
	// requests are the last entries about each append, by body.
	requests map[string]entry
	// payloads merges all calls that may have written a payload into one entry, which spans their
	// times.
	payloads map[string]entry
	// These are the facts of the other streams.
	plain, keyed, brief, private, ledger *facts
}

// totals contains the counts of one or several seeds.
type totals struct {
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

func (sum *totals) add(n totals) {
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

// verdict is the checker's result for one seed.
type verdict struct {
	totals
	// costs is the table of a simulated year's measurements.
	costs      string
	violations []violation
	// excerpt is the piece of history that shows the first violation.
	excerpt []entry
}

// checkHistory applies every rule to a history.
func checkHistory(entries []entry) verdict {
	f := indexHistory(entries)
	v := verdict{totals: totals{Seeds: 1, Faults: len(f.faults), Repeats: f.countRedeliveries("a") + f.countRedeliveries(deadGroup) + f.countRedeliveries(newGroup)}}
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
		v.excerpt = f.excerpt(v.violations[0])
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

func indexHistory(entries []entry) *facts {
	t := timelineOf(entries)
	of := func(stream string) *facts { return factsOf(stream, entries, t) }
	f := of("")
	f.plain, f.keyed, f.brief, f.private = of(plainStream), of(keyedStream), of(briefStream), of(privateStream)
	f.ledger = of(ledgerStream)
	return f
}

// factsOf indexes the entries of one stream, together with the faults and health reports.
func factsOf(stream string, entries []entry, t *timeline) *facts {
	f := &facts{timeline: t, stream: stream, entries: entries, idsByBody: map[string][]id{}, bodyByID: map[id]string{}, deliveries: map[string]map[id][]entry{}, health: map[string]entry{}}
	f.requests, f.positions = map[string]entry{}, map[string][]entry{}
	f.erasedKeys = map[string]bool{}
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
		case erasing:
			f.erasedKeys[e.Key] = true
		case marked:
			f.marks = append(f.marks, e)
		case positioned:
			f.positions[e.Group] = append(f.positions[e.Group], e)
		case condition:
			f.health[owner(e.By)] = e
		case handled, followed:
			f.addDelivery(cmp.Or(e.Group, owner(e.By)), e)
		case inRedisAtEnd, archived:
			f.complete = f.complete || e.What == archived
			f.expired = later(f.expired, e.After)
			if n := len(e.Records); n > 0 && e.What == archived { // up to its end, readers get only what the archive has
				maps.DeleteFunc(f.bodyByID, func(at id, _ string) bool { return at.Less(e.Records[n-1].ID) })
			}
			for _, r := range e.Records {
				f.bodyByID[r.ID], records[r.ID] = r.Body, r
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
	f.indexDataLosses()
	slices.SortFunc(f.marks, func(a, b entry) int { return cmp.Compare(a.Began, b.Began) })
	f.payloads = payloadsOf(f.requests)
	slices.SortFunc(f.replies, func(a, b entry) int { return cmp.Compare(a.Ended, b.Ended) })
	for at, body := range f.bodyByID {
		f.log = append(f.log, record{ID: at, Body: body, Key: records[at].Key, Posting: records[at].Posting})
		f.idsByBody[body] = append(f.idsByBody[body], at)
	}
	slices.SortFunc(f.log, func(a, b record) int { return a.ID.Compare(b.ID) })
	return f
}

func (f *facts) indexDataLosses() {
	f.commit = f.stream != plainStream && len(f.workers(func(j job) bool { return j.Commit })) > 0
	f.dataLosses = slices.DeleteFunc(slices.Clone(f.faults), func(e entry) bool { return e.Since == 0 })
	f.rollbacks = slices.DeleteFunc(f.all(recovered), func(e entry) bool { return !e.Diverged })
	f.exceptionCauses = f.findExceptionCauses()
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

func (f *facts) addDelivery(to string, e entry) {
	if f.deliveries[to] == nil {
		f.deliveries[to] = map[id][]entry{}
	}
	// The history has the entries of different processes in the order of their arrival, not of their time.
	given := f.deliveries[to][e.ID]
	at := sort.Search(len(given), func(i int) bool { return e.Ended < given[i].Ended })
	f.deliveries[to][e.ID] = slices.Insert(given, at, e)
}

// between returns the records of the log with after < id <= to.
func (f *facts) between(after, to id) []record {
	search := func(at id) int {
		return sort.Search(len(f.log), func(i int) bool { return at.Less(f.log[i].ID) })
	}
	from := search(after)
	return f.log[from:max(from, search(to))]
}

// appendOf returns the append that wrote r. If the writer exited before it could record the append,
// the result spans the last ten seconds of that process. ok is false if no process can have
// appended r.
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

// archivedBefore reports whether the archive was seen to reach an ID by a moment.
func (f *facts) archivedBefore(at id, moment int64) bool {
	return slices.ContainsFunc(f.marks, func(m entry) bool { return m.Ended < moment && !m.ID.Less(at) })
}

// excerpt selects the entries that explain a violation: those about its record, and the faults,
// losses and exits around that time.
func (f *facts) excerpt(v violation) []entry {
	about := func(e entry) bool {
		return v.body != "" && (e.Body == v.body || e.IdempotencyKey == v.body) || !v.id.IsZero() && e.ID == v.id && e.What != marked && e.What != positioned
	}
	var told []entry
	first := v.at
	for _, e := range f.entries {
		if about(e) {
			first = min(first, e.start())
		}
	}
	const margin = 2 * second
	for _, e := range f.entries {
		inTime := e.Ended >= first-margin && e.start() <= v.at+margin
		if about(e) || inTime && (e.What == faulted || e.What == lost || e.What == recovered || e.What == died || e.What == exited) {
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
