package logreader

import (
	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// forward reads oldest first: from the archive up to the known watermark, and then from Redis. Each
// page from Redis comes with the published watermark. If that watermark is above the cursor, a trim
// may have removed records from the page, so the read discards the page and returns to the archive.
// Every discarded page is thus followed by progress.
func (m *merge) forward() error {
	cursor, last := m.after, false
	for cursor.Less(m.to) && m.remaining > 0 && !last {
		err := m.checkContext(cursor)
		if err != nil {
			return err
		}
		switch {
		case m.arch == nil:
			cursor, last, err = m.forwardRedisOnly(cursor)
		case cursor.Less(m.knownWatermark):
			cursor, err = m.forwardArchive(cursor)
		default:
			cursor, last, err = m.forwardPage(cursor)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// forwardArchive yields the window's archived records above cursor, and returns the new cursor.
func (m *merge) forwardArchive(cursor evtid.ID) (evtid.ID, error) {
	newest, err := m.emitArchive(archive.Range{After: cursor, To: m.to, AtLeast: evtid.Earlier(m.knownWatermark, m.to)})
	return evtid.Later(newest, m.knownWatermark), err
}

// forwardPage reads one page from Redis and yields it if it is complete. Otherwise it raises the
// known watermark, so that the next step reads the archive.
func (m *merge) forwardPage(cursor evtid.ID) (next evtid.ID, last bool, err error) {
	asked := m.nextPageSize()
	page, published, err := m.pageAfter(cursor, m.to, asked, true)
	if err != nil {
		return cursor, false, m.wrap(cursor, err)
	}
	if err := m.learnAfterRestart(); err != nil {
		return cursor, false, err
	}
	if cursor.Less(m.knownWatermark) {
		return cursor, false, nil
	}
	facts := PageFacts{Cursor: cursor, To: m.to, Full: wire.PageFull(page, asked), Last: lastID(page), Proof: Proof{Published: published}}
	step := DecidePage(facts)
	if step == AskWatermark {
		if err := m.completeProof(&facts.Proof); err != nil {
			return cursor, false, err
		}
		step = DecidePage(facts)
	}
	if step == ReadArchive {
		bound, _ := facts.Proof.Bound()
		m.raiseWatermark(bound)
		return cursor, false, nil
	}
	if err := m.emitPage(page); err != nil {
		return cursor, false, err
	}
	return evtid.Later(cursor, facts.Last), step == YieldLast, nil
}

func lastID(page []evtlog.Record) evtid.ID {
	if len(page) == 0 {
		return evtid.ID{}
	}
	return page[len(page)-1].ID
}

const (
	reasonElsewhere = "they were moved from Redis to an archive that this process does not use; read with that archive"
	reasonTrimmed   = "they may have been trimmed, and the stream has no archive; continue reading after the gap"
)

// forwardRedisOnly yields one page for a reader without an archive. It also requests the record at
// the cursor, whose presence proves that no trim has passed the cursor.
func (m *merge) forwardRedisOnly(cursor evtid.ID) (next evtid.ID, last bool, err error) {
	after := cursor
	asked := m.nextPageSize()
	if !cursor.IsZero() {
		after = cursor.Prev()
		asked++
	}
	page, published, err := m.pageAfter(after, m.to, asked, false)
	if err != nil {
		return cursor, false, m.wrap(cursor, err)
	}
	if err := m.checkHole(cursor, published); err != nil {
		return cursor, false, err
	}
	last = !wire.PageFull(page, asked)
	facts := redisOnlyFacts{cursor: cursor, to: m.to, proof: Proof{Published: published}}
	if len(page) > 0 && page[0].ID == cursor {
		facts.cursorFound = true
		page = page[1:]
	}
	if err := m.checkGap(facts, page); err != nil {
		return cursor, false, err
	}
	if err := m.emitPage(page); err != nil {
		return cursor, false, err
	}
	return evtid.Later(cursor, lastID(page)), last, nil
}

// checkHole returns an error if Redis has lost archived records above the cursor, and kept older ones.
func (m *merge) checkHole(cursor, published evtid.ID) error {
	if !cursor.Less(published) {
		return nil
	}
	hole, err := m.live.Hole(m.ctx)
	if err != nil {
		return m.wrap(cursor, err)
	}
	if !cursor.Less(hole) {
		return nil
	}
	return &evtlog.UnreachableError{Stream: m.stream, After: cursor, To: evtid.Earlier(hole, m.to), Reason: reasonElsewhere}
}

// checkGap returns an error if records between the cursor and the page may have left Redis.
func (m *merge) checkGap(f redisOnlyFacts, page []evtlog.Record) error {
	if len(page) > 0 {
		f.first = page[0].ID
	}
	if needsRemoved(f) {
		if err := m.completeProof(&f.proof); err != nil {
			return err
		}
	}
	to, isGap := gapBefore(f)
	if !isGap {
		return nil
	}
	if !f.proof.Published.IsZero() {
		return &evtlog.UnreachableError{Stream: m.stream, After: f.cursor, To: to, Reason: reasonElsewhere}
	}
	return &evtlog.GapError{Stream: m.stream, After: f.cursor, To: to, Reason: reasonTrimmed}
}
