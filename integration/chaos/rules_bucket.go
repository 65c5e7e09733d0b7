package main

import (
	"fmt"
	"slices"
)

// bucketIsExact compares the rows of all objects with the log.
func bucketIsExact(f *facts) (found []violation) {
	for _, e := range f.all(uploaded) {
		rows := map[record]int{}
		for _, r := range e.Records {
			r.Altered = "" // fieldsAreKept checks it
			rows[r]++
			if f.bodyByID[r.ID] != r.Body {
				found = append(found, violation{id: r.ID, body: r.Body, at: e.Ended, text: "it is in the bucket, and not in the log"})
			}
		}
		for _, r := range f.log {
			if rows[r] != 1 {
				found = append(found, violation{id: r.ID, body: r.Body, at: e.Ended, text: fmt.Sprintf("it is in the bucket %d times", rows[r])})
			}
		}
	}
	return found
}

// expiredAt reports whether a record of briefStream is old enough to expire at a moment.
func expiredAt(at id, moment int64) bool { return at.UnixMilli()*1000+expiry.Microseconds() <= moment }

// kept returns the acknowledged appends that no fault may have taken.
func (f *facts) kept() []entry {
	return slices.DeleteFunc(slices.Clone(f.replies), func(e entry) bool {
		return e.Reply != ok || f.mayBeLost(e)
	})
}

// unexpiredIsExact compares each read of briefStream, and its bucket, with the replies to the appends.
func unexpiredIsExact(f *facts) []violation {
	return f.readsAreExact(func(e entry, moment int64) bool { return expiredAt(e.ID, moment) })
}

// readsAreExact compares each read of a stream, and its bucket, with the replies to the appends. removed reports
// whether the record of an append may have been removed on purpose by a moment.
func (f *facts) readsAreExact(removed func(e entry, moment int64) bool) (found []violation) {
	kept := f.kept()
	for _, read := range append(f.all(windowed), f.all(uploaded)...) {
		there := map[string]id{}
		for i, r := range read.Records {
			reply := f.requests[r.Body]
			if !there[r.Body].IsZero() || i > 0 && !read.Records[i-1].ID.Less(r.ID) || reply.Reply == rejected || reply.Reply == ok && reply.ID != r.ID {
				found = append(found, violation{id: r.ID, body: r.Body, at: read.Ended, text: read.By + " read it twice, out of order, or against the reply to its append"})
			}
			there[r.Body] = r.ID
		}
		for _, e := range kept {
			asked := read.What == uploaded || read.asksFor(e.ID, e.Key)
			if asked && read.Reply == ok && there[e.Body] != e.ID && !removed(e, read.Ended) && f.wasVisible(e, read) {
				found = append(found, violation{id: e.ID, body: e.Body, at: read.Ended, text: fmt.Sprintf("it is missing in: %s", read)})
			}
		}
	}
	return found
}

// unexpiredIsHandled checks that the group of briefStream gets each record, or a report that it has expired.
func unexpiredIsHandled(f *facts) (found []violation) {
	for _, e := range f.kept() {
		if len(f.deliveries["a"][e.ID]) == 0 && !f.trimmedUnfinished(e.ID, "a") && !slices.ContainsFunc(f.losses, func(l entry) bool { return l.Group == "a" && l.holds(e.ID) && expiredAt(e.ID, l.Ended) }) {
			found = append(found, violation{id: e.ID, body: e.Body, at: e.Ended, text: "it was not handled, and no event reports that it has expired"})
		}
	}
	return found
}

// expiredIsGone checks that no tier keeps a record that had expired when the appends ended.
func expiredIsGone(f *facts) (found []violation) {
	for _, e := range f.all(uploaded) {
		for _, r := range slices.Concat(e.Records, f.log) {
			if expiredAt(r.ID, e.Began) {
				found = append(found, violation{id: r.ID, body: r.Body, at: e.Ended, text: "it has expired, and is still there"})
			}
		}
	}
	return found
}
