package logreader

import "github.com/evtlog/evtlog/evtid"

// Step is the next action of a read, as chosen by [DecidePage] or [DecideBelow]. These functions
// are exported so that the model checker in internal/testing/explore can verify them.
type Step string

const (
	// AskWatermark means that Redis has no published watermark, so only the archive knows how far
	// Redis may have been trimmed. Read the archive's watermark and decide again.
	AskWatermark Step = "ask the watermark"
	// YieldPage means that the page is complete, and that more records may follow.
	YieldPage Step = "yield the page"
	// YieldLast means that the page is complete and ends the read.
	YieldLast Step = "yield the last page"
	// ReadArchive means that records beyond the cursor are archived, and may have been trimmed from
	// Redis. Discard the page, and read from the archive up to [Proof.Bound].
	ReadArchive Step = "read the archive"
	// End means that the whole window has been read.
	End Step = "end"
)

// Proof is an upper bound on how far Redis may have been trimmed when a page was read. It must be
// read after the page. The bound holds because the archiver publishes its watermark before it
// trims.
type Proof struct {
	// Published is the watermark published in Redis, or the zero ID if none is.
	Published evtid.ID
	// Watermark is the archive's own watermark, or the result of [Live.Removed] for a reader
	// without an archive.
	Watermark evtid.ID
	// Asked reports whether Watermark was read, because the zero ID is a valid result.
	Asked bool
}

// Bound returns the newest ID that may have been trimmed. If ok is false, the caller must ask the
// archive.
func (p Proof) Bound() (bound evtid.ID, ok bool) {
	if !p.Published.IsZero() {
		return p.Published, true
	}
	return p.Watermark, p.Asked
}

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
	// Proof was read after the page.
	Proof Proof
}

// DecidePage decides whether a page of a forward read is complete. The page is complete if the
// watermark is at or below the cursor, because no trim passes the published watermark. This holds
// even for an empty page.
func DecidePage(f PageFacts) Step {
	bound, ok := f.Proof.Bound()
	switch {
	case !ok:
		return AskWatermark
	case f.Cursor.Less(bound):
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
	// Proof was read after the last page from Redis.
	Proof Proof
}

// DecideBelow decides whether a backward read continues in the archive. A short page from Redis
// does not prove that the read is finished, because older records may have been trimmed.
func DecideBelow(f BelowFacts) Step {
	bound, ok := f.Proof.Bound()
	switch {
	case !f.After.Less(f.High):
		return End
	case !ok:
		return AskWatermark
	case f.After.Less(bound):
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
	// proof was read after the page.
	proof Proof
}

// needsRemoved reports whether a trim may have passed the cursor, in which case gapBefore needs the
// result of [Live.Removed]. If the stream was never archived, a read from the zero ID starts at the
// oldest remaining record, which is not a gap.
func needsRemoved(f redisOnlyFacts) bool {
	if f.proof.Published.IsZero() {
		return !f.cursorFound && !f.cursor.IsZero()
	}
	return !f.cursorFound && f.cursor.Less(f.proof.Published)
}

// gapBefore reports whether records between the cursor and the page may have been
// trimmed. These are the records above the cursor up to and including to.
func gapBefore(f redisOnlyFacts) (to evtid.ID, isGap bool) {
	to = evtid.Earlier(f.proof.Watermark, f.to)
	if !f.first.IsZero() {
		to = evtid.Earlier(to, f.first.Prev())
	}
	return to, !f.cursorFound && f.cursor.Less(to)
}
