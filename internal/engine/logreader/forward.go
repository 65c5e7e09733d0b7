package logreader

import (
	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// forward reads oldest first. Records up to m.known are read from the archive. Above
// that come live pages, each with the published watermark that was read after it. If
// that watermark is above the cursor, the page may lack trimmed records, and is
// discarded. The archive is then read up to that watermark, so no page is discarded twice
// without progress in between.
func (m *merge) forward() error {
	cursor, last := m.after, false
	for cursor.Less(m.to) && m.left > 0 && !last {
		err := m.stopped(cursor)
		switch {
		case err != nil:
		case m.arch == nil:
			cursor, last, err = m.forwardLive(cursor)
		case cursor.Less(m.known):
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

// forwardArchive yields the archived records of the window above cursor, once the
// archive has reached known.
func (m *merge) forwardArchive(cursor evtid.ID) (evtid.ID, error) {
	newest, err := m.emitArchive(archive.Range{After: cursor, To: m.to, AtLeast: evtid.Earlier(m.known, m.to)})
	return evtid.Later(newest, m.known), err
}

// forwardPage reads one live page and yields it if it is complete. Otherwise it only
// learns how far the archive reaches.
func (m *merge) forwardPage(cursor evtid.ID) (next evtid.ID, last bool, err error) {
	asked := m.pageLen()
	page, published, err := m.pageAfter(cursor, m.to, asked, true)
	if err != nil {
		return cursor, false, m.wrap("live stream", cursor, err)
	}
	if err := m.learnAfterRestart(); err != nil || cursor.Less(m.known) {
		return cursor, false, err
	}
	facts := PageFacts{Cursor: cursor, To: m.to, Full: wire.PageFull(page, asked), Last: lastID(page), Proof: Proof{Published: published}}
	step := DecidePage(facts)
	if step == AskWatermark {
		if err := m.ask(&facts.Proof); err != nil {
			return cursor, false, err
		}
		step = DecidePage(facts)
	}
	if step == ReadArchive {
		bound, _ := facts.Proof.Bound()
		m.learn(bound)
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
	reasonElsewhere = "they were archived elsewhere and have left redis; read with that archive"
	reasonTrimmed   = "they may have been trimmed, and there is no archive to read them from; continue after them"
)

// forwardLive reads and yields one page without an archive. The page includes the record
// at the cursor: while that record is in the stream, no trim has passed it.
func (m *merge) forwardLive(cursor evtid.ID) (next evtid.ID, last bool, err error) {
	after := cursor
	asked := m.pageLen()
	if !cursor.IsZero() {
		after = cursor.Prev()
		asked++
	}
	page, published, err := m.pageAfter(after, m.to, asked, false)
	if err != nil {
		return cursor, false, m.wrap("live stream", cursor, err)
	}
	if err := m.checkHole(cursor, published); err != nil {
		return cursor, false, err
	}
	last = !wire.PageFull(page, asked)
	facts := liveFacts{cursor: cursor, to: m.to, proof: Proof{Published: published}}
	if len(page) > 0 && page[0].ID == cursor {
		facts.seen = true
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
		return m.wrap("what the live stream has lost", cursor, err)
	}
	if !cursor.Less(hole) {
		return nil
	}
	return &evtlog.UnreachableError{Stream: m.stream, After: cursor, To: evtid.Earlier(hole, m.to), Reason: reasonElsewhere}
}

func (m *merge) checkGap(f liveFacts, page []evtlog.Record) error {
	if len(page) > 0 {
		f.first = page[0].ID
	}
	if needsRemoved(f) {
		if err := m.ask(&f.proof); err != nil {
			return err
		}
	}
	to, gone := gapBefore(f)
	if !gone {
		return nil
	}
	if !f.proof.Published.IsZero() {
		return &evtlog.UnreachableError{Stream: m.stream, After: f.cursor, To: to, Reason: reasonElsewhere}
	}
	return &evtlog.GapError{Stream: m.stream, After: f.cursor, To: to, Reason: reasonTrimmed}
}
