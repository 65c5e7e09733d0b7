package logreader

import (
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// backward reads newest first: the live stream down to its oldest record, then
// the archive below that. The published watermark is read after the last live page,
// and the archive is read only once it has reached that watermark. So it has every
// record that was trimmed during the read.
func (m *merge) backward() error {
	high := m.to
	if m.arch != nil && !m.known.Less(m.to) {
		// All of the window is archived.
		return m.backwardArchive(high)
	}
	for short := false; m.after.Less(high) && m.left > 0 && !short; {
		var err error
		high, short, err = m.backwardPage(high)
		if err != nil {
			return err
		}
	}
	if m.left == 0 || !m.after.Less(high) {
		return nil
	}
	return m.below(high)
}

// backwardPage yields one live page below and including high. It returns the
// new high, and whether the page was short: the archive has the rest, if there is any.
func (m *merge) backwardPage(high evtid.ID) (next evtid.ID, short bool, err error) {
	if err := m.stopped(high); err != nil {
		return high, false, err
	}
	asked := m.pageLen()
	page, err := m.pageBefore(high, asked)
	if err != nil {
		return high, false, m.wrap("live stream", high, err)
	}
	whole, err := m.liveWholeAbove(page)
	if err != nil {
		return high, false, err
	}
	if i := slices.IndexFunc(page, func(r evtlog.Record) bool { return !whole.Less(r.ID) }); i >= 0 {
		page = page[:i] // the archive has the rest
	}
	if err := m.emitPage(page); err != nil {
		return high, false, err
	}
	if len(page) > 0 {
		high = lastID(page).Prev()
	}
	return high, !wire.PageFull(page, asked), nil
}

// liveWholeAbove returns the id above which a live page that was just read lacks no archived record.
func (m *merge) liveWholeAbove(page []evtlog.Record) (evtid.ID, error) {
	if err := m.learnAfterRestart(); err != nil || len(page) == 0 {
		return evtid.ID{}, err
	}
	if m.arch == nil {
		hole, err := m.live.Hole(m.ctx)
		if err != nil {
			return hole, m.wrap("what the live stream has lost", page[0].ID, err)
		}
		return hole, nil
	}
	whole, known, err := m.live.WholeAbove(m.ctx)
	if err != nil {
		return whole, m.wrap("what the live stream has lost", page[0].ID, err)
	}
	if !known {
		whole, err = m.Watermark(m.ctx)
	}
	m.learn(whole)
	return evtid.Later(whole, m.whole.load()), err
}

// below yields the records of the window below the live stream.
func (m *merge) below(high evtid.ID) error {
	if err := m.stopped(high); err != nil {
		return err
	}
	// Nothing of this range is live any more. The call is for the published watermark.
	_, published, err := m.live.Page(m.ctx, m.after, high, 1)
	if err != nil {
		return m.wrap("published watermark", high, err)
	}
	if m.arch == nil {
		return m.checkGap(liveFacts{cursor: m.after, to: high, proof: Proof{Published: published}}, nil)
	}
	if !published.IsZero() {
		published = evtid.Later(published, m.known)
	}
	facts := BelowFacts{After: m.after, High: high, Proof: Proof{Published: published}}
	step := DecideBelow(facts)
	if step == AskWatermark {
		if err := m.ask(&facts.Proof); err != nil {
			return err
		}
		step = DecideBelow(facts)
	}
	if step != ReadArchive {
		return nil
	}
	bound, _ := facts.Proof.Bound()
	m.learn(bound)
	return m.backwardArchive(high)
}

// backwardArchive yields the archived records of the window up to and including high, once the
// archive has reached known.
func (m *merge) backwardArchive(high evtid.ID) error {
	_, err := m.emitArchive(archive.Range{After: m.after, To: high, AtLeast: evtid.Earlier(m.known, high), Reverse: true})
	return err
}
