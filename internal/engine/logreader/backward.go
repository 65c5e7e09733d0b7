package logreader

import (
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// backward reads newest first, from Redis down to its oldest record and then from the archive. The
// published watermark is read after the last page from Redis, and the archive must have reached
// that watermark. The archive therefore contains every record that was trimmed during the read.
func (m *merge) backward() error {
	high := m.to
	if m.arch != nil && !m.knownWatermark.Less(m.to) {
		// All of the window is archived.
		return m.backwardArchive(high)
	}
	for short := false; m.after.Less(high) && m.remaining > 0 && !short; {
		var err error
		high, short, err = m.backwardPage(high)
		if err != nil {
			return err
		}
	}
	if m.remaining == 0 || !m.after.Less(high) {
		return nil
	}
	return m.readBelowRedis(high)
}

// backwardPage yields one page from Redis, with IDs up to and including high. It returns the upper
// bound for the next page. short is true if any older records must come from the archive.
func (m *merge) backwardPage(high evtid.ID) (next evtid.ID, short bool, err error) {
	if err := m.checkContext(high); err != nil {
		return high, false, err
	}
	asked := m.nextPageSize()
	page, err := m.pageBefore(high, asked)
	if err != nil {
		return high, false, m.wrap(high, err)
	}
	whole, err := m.redisCompleteAbove(page)
	if err != nil {
		return high, false, err
	}
	if i := slices.IndexFunc(page, func(r evtlog.Record) bool { return !whole.Less(r.ID) }); i >= 0 {
		page = page[:i] // read the rest from the archive
	}
	if err := m.emitPage(page); err != nil {
		return high, false, err
	}
	if len(page) > 0 {
		high = lastID(page).Prev()
	}
	return high, !wire.PageFull(page, asked), nil
}

// redisCompleteAbove returns the ID above which the page that was just read is missing no archived
// record.
func (m *merge) redisCompleteAbove(page []evtlog.Record) (evtid.ID, error) {
	if err := m.learnAfterRestart(); err != nil {
		return evtid.ID{}, err
	}
	if len(page) == 0 {
		return evtid.ID{}, nil
	}
	if m.arch == nil {
		hole, err := m.live.Hole(m.ctx)
		if err != nil {
			return hole, m.wrap(page[0].ID, err)
		}
		return hole, nil
	}
	whole, known, err := m.live.WholeAbove(m.ctx)
	if err != nil {
		return whole, m.wrap(page[0].ID, err)
	}
	if !known {
		whole, err = m.Watermark(m.ctx)
	}
	m.raiseWatermark(whole)
	return evtid.Later(whole, m.watermarkAtRestart.load()), err
}

// readBelowRedis yields the rest of the window, after Redis has returned its oldest record.
func (m *merge) readBelowRedis(high evtid.ID) error {
	if err := m.checkContext(high); err != nil {
		return err
	}
	// Only the published watermark is needed from this call.
	_, published, err := m.live.Page(m.ctx, m.after, high, 1)
	if err != nil {
		return m.wrap(high, err)
	}
	if m.arch == nil {
		return m.checkGap(redisOnlyFacts{cursor: m.after, to: high, proof: Proof{Published: published}}, nil)
	}
	if !published.IsZero() {
		published = evtid.Later(published, m.knownWatermark)
	}
	facts := BelowFacts{After: m.after, High: high, Proof: Proof{Published: published}}
	step := DecideBelow(facts)
	if step == AskWatermark {
		if err := m.completeProof(&facts.Proof); err != nil {
			return err
		}
		step = DecideBelow(facts)
	}
	if step != ReadArchive {
		return nil
	}
	bound, _ := facts.Proof.Bound()
	m.raiseWatermark(bound)
	return m.backwardArchive(high)
}

// backwardArchive yields the window's archived records up to and including high.
func (m *merge) backwardArchive(high evtid.ID) error {
	_, err := m.emitArchive(archive.Range{After: m.after, To: high, AtLeast: evtid.Earlier(m.knownWatermark, high), Reverse: true})
	return err
}
