package logreader

import (
	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// forward reads oldest first: from the archive up to the known watermark, and then from Redis. Each
// page from Redis comes with the published watermark. If that watermark is above the cursor, a trim
// may have removed records from the page, so the read discards the page and returns to the archive.
// Every discarded page is thus followed by progress.
func (m *merge) forward() error {
	for !m.isDone() {
		err := m.checkContext()
		if err != nil {
			return err
		}
		switch {
		case m.arch == nil:
			err = m.forwardRedisOnly()
		case m.after.Less(m.knownWatermark):
			err = m.forwardArchive()
		default:
			err = m.forwardPage()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// forwardArchive yields the window's archived records.
func (m *merge) forwardArchive() error {
	newest, err := m.emitArchive(archive.Range{After: m.after, To: m.to, AtLeast: evtid.Earlier(m.knownWatermark, m.to)})
	m.after = evtid.Later(newest, m.knownWatermark)
	return err
}

// forwardPage reads one page from Redis and yields it if it is complete. Otherwise it raises the
// known watermark, so that the next step reads the archive.
func (m *merge) forwardPage() error {
	q := m.nextPage()
	q.SkipArchived = true
	page, state, err := m.page(q)
	if err != nil {
		return err
	}
	switch DecidePage(PageFacts{Cursor: m.after, To: m.to, Full: wire.PageFull(page, q.Limit), Last: lastID(page), Published: state.Published}) {
	case ReadArchive:
		m.raiseWatermark(state.Published)
		return nil
	case YieldLast:
		m.after = m.to
	default:
		m.after = lastID(page)
	}
	return m.emitPage(page)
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
func (m *merge) forwardRedisOnly() error {
	q := m.nextPage()
	if !m.after.IsZero() {
		q.After = m.after.Prev()
		q.Limit++
	}
	page, state, err := m.page(q)
	if err != nil {
		return err
	}
	next := m.to
	if wire.PageFull(page, q.Limit) {
		next = lastID(page)
	}
	cursorFound := len(page) > 0 && page[0].ID == m.after
	if cursorFound {
		page = page[1:]
	}
	if err := m.checkGap(state, page, cursorFound); err != nil {
		return err
	}
	m.after = next
	return m.emitPage(page)
}

// checkGap returns an error if records between the beginning of the window and the page may have
// left Redis.
func (m *merge) checkGap(state redislog.State, page []evtlog.Record, cursorFound bool) (err error) {
	if m.after.Less(state.ArchiveOnly()) {
		return m.unreachableThrough(evtid.Earlier(state.ArchiveOnly(), m.to))
	}
	f := redisOnlyFacts{cursor: m.after, to: m.to, cursorFound: cursorFound, published: state.Published}
	if len(page) > 0 {
		f.first = page[0].ID
	}
	if needsRemoved(f) {
		f.removed, err = m.live.Removed(m.ctx)
		if err != nil {
			return m.wrap(err)
		}
	}
	to, isGap := gapBefore(f)
	switch {
	case !isGap:
		return nil
	case state.Published.IsZero():
		return &evtlog.GapError{Stream: m.stream, After: m.after, To: to, Reason: reasonTrimmed}
	}
	return m.unreachableThrough(to)
}

func (m *merge) unreachableThrough(to evtid.ID) error {
	return &evtlog.UnreachableError{Stream: m.stream, After: m.after, To: to, Reason: reasonElsewhere}
}
