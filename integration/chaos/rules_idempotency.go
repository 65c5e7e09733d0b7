package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// These rules check the appends with an idempotency key. Many calls send the same records, the payload.

// payloadsOf builds facts.payloads from all requests.
func payloadsOf(requests map[string]entry) map[string]entry {
	payloads := map[string]entry{}
	for _, e := range requests {
		if e.IdempotencyKey == "" || e.Mismatch || e.Duplicate {
			continue
		}
		if other, known := payloads[e.Payload]; known {
			e.Began, e.Ended = min(e.Began, other.Began), max(e.Ended, other.Ended)
		}
		e.Body = e.Payload
		payloads[e.Payload] = e
	}
	return payloads
}

// isIdempotent reports whether the append of a record had an idempotency key.
func (f *facts) isIdempotent(r record) bool { return f.requestOf(r.Body).IdempotencyKey != "" }

// idempotentCalls returns the calls with each idempotency key, the older keys and the earlier replies first.
func (f *facts) idempotentCalls() (all [][]entry) {
	byKey := map[string][]entry{}
	for _, e := range f.requests {
		if e.IdempotencyKey != "" {
			byKey[e.IdempotencyKey] = append(byKey[e.IdempotencyKey], e)
		}
	}
	for _, once := range slices.Sorted(maps.Keys(byKey)) {
		slices.SortFunc(byKey[once], func(a, b entry) int { return cmp.Compare(a.Ended, b.Ended) })
		all = append(all, byKey[once])
	}
	return all
}

// mayHaveWritten reports whether a call may have written its payload at an ID, by its own reply.
func (e entry) mayHaveWritten(at id) bool {
	return e.What == requested || e.ID == at && !e.Duplicate
}

// writesOf returns one entry for each ID that the calls with one idempotency key received, in a
// reply or in the log. The entry's time span contains the write. By names a possible writer.
func (f *facts) writesOf(calls []entry) (writes []entry) {
	ids := map[id]entry{}
	for _, e := range slices.Backward(calls) {
		for _, at := range f.idsByBody[e.Payload] {
			ids[at] = f.requestOf(e.Payload)
		}
	}
	for _, e := range slices.Backward(calls) {
		if e.What == accepted {
			ids[e.ID] = e
		}
	}
	for _, at := range slices.SortedFunc(maps.Keys(ids), id.Compare) {
		w := entry{ID: at, IdempotencyKey: calls[0].IdempotencyKey, Began: ids[at].Began, Ended: ids[at].Ended}
		for _, e := range calls {
			if !e.mayHaveWritten(at) {
				continue
			}
			w.Began = min(w.Began, e.Began)
			w.By = e.By
		}
		writes = append(writes, w)
	}
	return writes
}

// duplicatesWriteNothing checks that the calls with one idempotency key have one ID, in their
// replies and in the log.
func duplicatesWriteNothing(f *facts) (found []violation) {
	for _, calls := range f.idempotentCalls() {
		writes := f.writesOf(calls)
		for n, w := range writes {
			v := violation{id: w.ID, body: w.IdempotencyKey, at: w.Ended}
			other := slices.IndexFunc(writes[:n], func(other entry) bool { return !f.mayReplace(w, other) && !f.mayReplace(other, w) })
			switch {
			case other >= 0:
				v.text = "the same idempotency key has the id " + writes[other].ID.Entry()
			case f.bodyByID[w.ID] == "" && !f.mayBeLost(w), f.bodyByID[w.ID] != "" && f.requestOf(f.bodyByID[w.ID]).IdempotencyKey != w.IdempotencyKey:
				v.text = fmt.Sprintf("it was acknowledged, and there is %q", f.bodyByID[w.ID])
			default:
				continue
			}
			found = append(found, v)
		}
	}
	return found
}

// mayReplace reports whether two writes may share an idempotency key, because a fault has taken the
// provisional record of gone. That write must not have ignored a record that was already archived.
func (f *facts) mayReplace(other, gone entry) bool {
	kept := record{ID: other.ID, Body: f.bodyByID[other.ID]}
	ignoresArchived := kept.Body != "" && f.archivedBefore(kept.ID, gone.Began) && !f.mayMiss(kept, gone)
	return f.bodyByID[gone.ID] == "" && f.mayBeLost(gone) && !ignoresArchived
}

// duplicatesAreReported checks that each ID has one call that wrote it, and that all other calls
// say that they are duplicates. The reply of Resolve does not say which it was.
func duplicatesAreReported(f *facts) (found []violation) {
	for _, calls := range f.idempotentCalls() {
		for _, w := range f.writesOf(calls) {
			firsts := slices.DeleteFunc(slices.Clone(calls), func(e entry) bool { return e.What != accepted || e.ID != w.ID || e.Duplicate || e.Resolved })
			v := violation{id: w.ID, body: w.IdempotencyKey, at: w.Ended}
			switch {
			case len(firsts) > 1:
				v.text = fmt.Sprintf("%s and %s both say that they have written it", firsts[0].Body, firsts[1].Body)
			case w.By == "":
				v.text = "no call says that it may have written it"
			default:
				continue
			}
			found = append(found, v)
		}
	}
	return found
}

// mismatchesAreRejected checks that an acknowledged call has its own records at its ID, and that a call is
// rejected as a mismatch only after a call with other records.
func mismatchesAreRejected(f *facts) (found []violation) {
	for _, calls := range f.idempotentCalls() {
		for _, e := range calls {
			v := violation{id: e.ID, body: e.IdempotencyKey, at: e.Ended}
			differs := func(other entry) bool { return other.Payload != e.Payload && !other.Mismatch && other.Began < e.Ended }
			switch {
			case e.What == accepted && f.bodyByID[e.ID] != "" && f.bodyByID[e.ID] != e.Payload:
				v.text = fmt.Sprintf("%s was acknowledged with %q, and there is %q", e.Body, e.Payload, f.bodyByID[e.ID])
			case e.Mismatch && !slices.ContainsFunc(calls, differs):
				v.text = e.Body + " was rejected, and no call had sent other records"
			default:
				continue
			}
			found = append(found, v)
		}
	}
	return found
}
