package logreader

import "github.com/evtlog/evtlog/evtid"

// Step is what a merged read does next. DecidePage and DecideBelow choose it.
//
// They are exported for the model checker in internal/testing/explore, which runs the
// same functions as the Reader.
type Step string

const (
	// AskWatermark: Redis has no published watermark, so only the archive knows
	// how far a trim may have gone. Read its linearizable watermark, now that the
	// live page has been read, and decide again.
	AskWatermark Step = "ask the watermark"
	// YieldPage: the page is complete and more may lie beyond it.
	YieldPage Step = "yield the page"
	// YieldLast: the page is complete and ends the read.
	YieldLast Step = "yield the last page"
	// ReadArchive: records beyond the cursor have been archived, so they may have
	// been trimmed from the live stream. The live page is discarded, and these
	// records are read from an archive that has reached the bound of the Proof.
	ReadArchive Step = "read the archive"
	// End: nothing of the window is left.
	End Step = "end"
)

// Proof limits how far the live stream may have been trimmed. It is read after the page. No
// trim passes it, because the archiver publishes its watermark before it trims.
type Proof struct {
	// Published is the watermark published in Redis, or the zero ID if none is.
	Published evtid.ID
	// Watermark is the archive's own watermark if Asked is true. Without an archive
	// it is the result of Live.Removed.
	Watermark evtid.ID
	// Asked is true if Watermark was read. Then the zero ID means that nothing was
	// archived, or removed.
	Asked bool
}

// Bound returns the newest id that may have been trimmed. ok is false if that
// is unknown, and the archive has to be asked.
func (p Proof) Bound() (bound evtid.ID, ok bool) {
	if !p.Published.IsZero() {
		return p.Published, true
	}
	return p.Watermark, p.Asked
}

// PageFacts is the input of DecidePage: the state of a forward read after a live page.
type PageFacts struct {
	// Cursor is the id up to which the window was yielded, inclusive.
	Cursor evtid.ID
	// To is the inclusive end of the window. It is never the zero ID.
	To evtid.ID
	// Full is false if the stream has nothing of the window beyond the page.
	Full bool
	// Last is the id of the page's last record, zero if the page is empty.
	Last evtid.ID
	// Proof was read after the page.
	Proof Proof
}

// DecidePage decides whether a live page of a forward read is complete. It is if
// the published watermark is not above the cursor, even if the page is empty: before
// a trim removes a record above the cursor, the archiver publishes a watermark that
// is above the cursor too.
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

// BelowFacts is the input of DecideBelow: the state of a backward read after the live stream
// has returned its oldest record of the window.
type BelowFacts struct {
	// After is the exclusive lower bound of the window.
	After evtid.ID
	// High is the id above which everything was yielded.
	High evtid.ID
	// Proof was read after the last live page.
	Proof Proof
}

// DecideBelow decides where the rest of a backward read is. A short page never ends it: the
// records below may have been trimmed, and are in the archive.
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

// liveFacts is the state of a read without an archive after a page.
type liveFacts struct {
	// cursor and to are those of PageFacts.
	cursor, to evtid.ID
	// first is the id of the page's first record above the cursor, zero if the page
	// has no such record.
	first evtid.ID
	// seen is true if the record at the cursor was still in the stream. Trims remove
	// the oldest records first, so everything above it was there, too.
	seen bool
	// proof was read after the page.
	proof Proof
}

// needsRemoved reports whether gapBefore needs the result of Live.Removed. No trim passes a
// published watermark. If none is published, a read from the zero ID begins at the oldest record
// that is kept.
func needsRemoved(f liveFacts) bool {
	if f.proof.Published.IsZero() {
		return !f.seen && !f.cursor.IsZero()
	}
	return !f.seen && f.cursor.Less(f.proof.Published)
}

// gapBefore reports whether records between the cursor and the page may have been
// trimmed. These are the records above the cursor up to and including to.
func gapBefore(f liveFacts) (to evtid.ID, gone bool) {
	to = evtid.Earlier(f.proof.Watermark, f.to)
	if !f.first.IsZero() {
		to = evtid.Earlier(to, f.first.Prev())
	}
	return to, !f.seen && f.cursor.Less(to)
}
