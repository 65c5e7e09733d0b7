package logreader

import "github.com/evtlog/evtlog/evtid"

// Step is the next action of a read, as chosen by [DecidePage] or [DecideBelow]. These functions
// are exported so that the model checker in internal/testing/explore can verify them.
type Step string

const (
	// YieldPage means that the page is complete, and that more records may follow.
	YieldPage Step = "yield the page"
	// YieldLast means that the page is complete and ends the read.
	YieldLast Step = "yield the last page"
	// ReadArchive means that records beyond the cursor are archived, and may have been trimmed from
	// Redis. Discard the page, and read from the archive up to the published watermark.
	ReadArchive Step = "read the archive"
	// End means that the whole window has been read.
	End Step = "end"
)

// PageFacts is the state of a forward read after it has fetched a page from Redis.
type PageFacts struct {
	// Cursor is the ID up to which the window was yielded, inclusive.
	Cursor evtid.ID
	// To is the inclusive end of the window. It is never the zero ID.
	To evtid.ID
	// Full reports whether the page reached its size limit, so that more records may follow.
	Full bool
	// Last is the ID of the page's last record, zero if the page is empty.
	Last evtid.ID
	// Published is the published watermark, read after the page.
	Published evtid.ID
}

// DecidePage decides whether a page of a forward read is complete. The page is complete if the
// watermark is at or below the cursor, because no trim passes the published watermark. This holds
// even for an empty page.
func DecidePage(f PageFacts) Step {
	switch {
	case f.Cursor.Less(f.Published):
		return ReadArchive
	case !f.Full || !f.Last.Less(f.To):
		return YieldLast
	}
	return YieldPage
}

// BelowFacts is the state of a backward read after Redis has returned its oldest record of the
// window.
type BelowFacts struct {
	// After is the exclusive lower bound of the window.
	After evtid.ID
	// High is the ID above which everything was yielded.
	High evtid.ID
	// Published is the published watermark, read after the last page from Redis.
	Published evtid.ID
}

// DecideBelow decides whether a backward read continues in the archive. A short page from Redis
// does not prove that the read is finished, because older records may have been trimmed.
func DecideBelow(f BelowFacts) Step {
	if f.After.Less(f.High) && f.After.Less(f.Published) {
		return ReadArchive
	}
	return End
}

// redisOnlyFacts is the state of a reader without an archive after it has fetched a page.
type redisOnlyFacts struct {
	// cursor and to are those of PageFacts.
	cursor, to evtid.ID
	// first is the ID of the page's first record above the cursor, zero if the page
	// has no such record.
	first evtid.ID
	// cursorFound is true if the record at the cursor was still in Redis. Trims remove the oldest
	// records first, so no later record can have been trimmed.
	cursorFound bool
	// published is the published watermark, and removed is the result of [Live.Removed]. Both were read
	// after the page.
	published, removed evtid.ID
}

// needsRemoved reports whether a trim may have passed the cursor, in which case gapBefore needs the
// result of [Live.Removed]. If the stream was never archived, a read from the zero ID starts at the
// oldest remaining record, which is not a gap.
func needsRemoved(f redisOnlyFacts) bool {
	if f.published.IsZero() {
		return !f.cursorFound && !f.cursor.IsZero()
	}
	return !f.cursorFound && f.cursor.Less(f.published)
}

// gapBefore reports whether records between the cursor and the page may have been
// trimmed. These are the records above the cursor up to and including to.
func gapBefore(f redisOnlyFacts) (to evtid.ID, isGap bool) {
	to = evtid.Earlier(f.removed, f.to)
	if !f.first.IsZero() {
		to = evtid.Earlier(to, f.first.Prev())
	}
	return to, !f.cursorFound && f.cursor.Less(to)
}
