package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// These rules check keyedStream. Each exception is a limit in docs/reference/limits.md,
// docs/develop/consumers.md or docs/develop/retries.md.

// bodies returns the records of an atomic append. The last one has the payload or the body of the request.
func (e entry) bodies() (all []string) {
	last := cmp.Or(e.Payload, e.Body)
	for i := 1; i < e.Count; i++ {
		all = append(all, fmt.Sprintf("%s+%d", last, i))
	}
	return append(all, last)
}

// ifLast returns the condition of an atomic append, or nil.
func (e entry) ifLast() *id {
	if !e.Conditional {
		return nil
	}
	return &e.After
}

// requestOf returns the atomic append that wrote a record.
func (f *facts) requestOf(body string) entry {
	body, _, _ = strings.Cut(body, "+")
	if e, ok := f.payloads[body]; ok {
		return e
	}
	return f.requests[body]
}

// batchesAreWhole checks that the records of an atomic append are consecutive and complete. Only a
// trim by another client may remove the first ones.
func batchesAreWhole(f *facts) (found []violation) {
	for rest := f.log; len(rest) > 0; {
		head := rest[0]
		e := f.requestOf(head.Body)
		var there []string
		for ; len(rest) > 0 && f.requestOf(rest[0].Body).Body == e.Body && !slices.Contains(there, e.Body); rest = rest[1:] {
			there = append(there, rest[0].Body)
		}
		want := e.bodies()
		if len(there) < len(want) && f.allowedBy(func(fault entry) bool {
			return fault.Reply == trimming && fault.To.UnixMilli() == head.ID.UnixMilli()-1
		}) {
			want = want[len(want)-len(there):]
		}
		if !slices.Equal(there, want) {
			found = append(found, violation{id: head.ID, body: e.Body, at: e.Ended, text: fmt.Sprintf("it has %d records, and the log has %q", e.Count, there)})
		}
	}
	return found
}

// conditionsHold checks that an append with IfLast follows that record in its key. So no two appends
// in the log have the same condition.
func conditionsHold(f *facts) (found []violation) {
	keys := map[string][]record{}
	for _, r := range f.log {
		e, before := f.requestOf(r.Body), keys[r.Key]
		keys[r.Key] = append(before, r)
		if !e.Conditional || r.Body != e.bodies()[0] {
			continue
		}
		v := violation{id: r.ID, body: e.Body, at: e.Ended}
		switch i := slices.IndexFunc(before, func(p record) bool { return e.After.Less(p.ID) }); {
		case i >= 0 && !f.trimmedBefore(before[i].ID, e):
			v.text = fmt.Sprintf("it was to follow %q in %s, and %s is between them", entryID(e.After), r.Key, before[i].ID.Entry())
		case !e.After.IsZero() && f.bodyByID[e.After] == "" && !f.trimmedUnarchived(entry{ID: e.After, Began: e.Began, Ended: e.Ended}):
			v.text = fmt.Sprintf("it was to follow %s, which was not in the log", e.After.Entry())
		default:
			continue
		}
		found = append(found, v)
	}
	return found
}

// keysAreInOrder checks that orderedGroup handles each record, and before it begins a later one of
// that key.
func keysAreInOrder(f *facts) (found []violation) {
	begun, finished := map[id]entry{}, map[id]int64{}
	for _, e := range f.all(handled, failed) {
		if e.Group == pausedGroup {
			continue
		}
		if first, known := begun[e.ID]; !known || e.Began < first.Began {
			begun[e.ID] = e
		}
		if e.What == handled && e.Body == f.bodyByID[e.ID] {
			finished[e.ID] = min(e.Ended, cmp.Or(finished[e.ID], e.Ended))
		}
	}
	next := map[string]entry{} // the first call for any later record of a key
	for _, r := range slices.Backward(f.log) {
		if f.trimmedUnfinished(r.ID, orderedGroup) {
			continue
		}
		later, known := next[r.Key]
		if finished[r.ID] == 0 {
			found = append(found, violation{id: r.ID, body: r.Body, at: f.end(), text: "the ordered group has not handled it"})
			continue
		}
		if known && later.Began < finished[r.ID] && !f.lostWhileArchiving(r, later) {
			found = append(found, violation{id: r.ID, body: r.Body, at: finished[r.ID], text: fmt.Sprintf("a later record of %s began first: %s", r.Key, later)})
		}
		if !known || begun[r.ID].Began < later.Began {
			next[r.Key] = begun[r.ID]
		}
	}
	slices.Reverse(found)
	return found
}
