package logreader

import (
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// backward reads newest first, from Redis down to its oldest record and then from the archive. The
// published watermark is read after the last page from Redis, and the archive must have reached
// that watermark. The archive therefore contains every record that was trimmed during the read.
func (m *merge) backward() error {
	if allArchived := m.arch != nil && !m.knownWatermark.Less(m.to); allArchived {
		return m.backwardArchive()
	}
	for !m.isDone() {
		state, more, err := m.backwardPage()
		if err != nil {
			return err
		}
		if !more && !m.isDone() {
			return m.readBelowRedis(state)
		}
	}
	return nil
}

// backwardPage yields one page from Redis. more is false if any older records must come from the archive.
func (m *merge) backwardPage() (state redislog.State, more bool, err error) {
	if err := m.checkContext(); err != nil {
		return state, false, err
	}
	q := m.nextPage()
	page, state, err := m.page(q)
	if err != nil {
		return state, false, err
	}
	page = slices.DeleteFunc(page, func(r evtlog.Record) bool { return !state.ArchiveOnly().Less(r.ID) })
	if len(page) > 0 {
		m.to = lastID(page).Prev()
	}
	return state, wire.PageFull(page, q.Limit), m.emitPage(page)
}

// readBelowRedis yields the rest of the window. state was read after the last page from Redis.
func (m *merge) readBelowRedis(state redislog.State) error {
	if err := m.checkContext(); err != nil {
		return err
	}
	if m.arch == nil {
		return m.checkGap(state, nil, false)
	}
	m.raiseWatermark(state.Published)
	if DecideBelow(BelowFacts{After: m.after, High: m.to, Published: m.knownWatermark}) == End {
		return nil
	}
	return m.backwardArchive()
}

// backwardArchive yields the window's archived records.
func (m *merge) backwardArchive() error {
	_, err := m.emitArchive(archive.Range{After: m.after, To: m.to, AtLeast: evtid.Earlier(m.knownWatermark, m.to), Reverse: true})
	return err
}
