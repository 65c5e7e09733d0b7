package explore

import (
	"fmt"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/logreader"
)

// modelRecords is how many records there are in the models of reading.
const modelRecords = 3

// ids maps a record's number to its ID; 0 is the zero ID.
var ids = func() (t [modelRecords + 2]evtid.ID) {
	for n := range len(t) - 1 {
		// A small snowflake is in range.
		t[n+1], _ = evtid.FromSnowflake(uint64(n))
	}
	return t
}()

// number is the inverse of IDs.
func number(id evtid.ID) uint8 {
	for n := range ids {
		if ids[n] == id {
			return uint8(n)
		}
	}
	return 0
}

// storage is the stream and the archive that a reader joins. A writer, archivers and archive
// nodes change them in every way that keeps these rules: records are archived in order, a
// watermark is published once the archive has its records, and no trim passes it.
// The records trimmed < n <= top are in the stream, those up to w in the archive.
type storage struct {
	top, w, trimmed uint8
	// published is the watermark published in Redis, or 0 if none is.
	published uint8
	// applied is the newest record of the archive node that the reader reads from.
	applied uint8
	// lost is true if the published watermark was deleted once.
	lost bool
}

// next offers every step of all processes except the reader.
func (e storage) next(step func(e storage, words ...any)) {
	if e.top < modelRecords {
		next := e
		next.top++
		step(next, "writer: append", next.top)
	}
	for w := e.w + 1; w <= e.top; w++ {
		next := e
		next.w = w
		step(next, "archiver: archive through", w)
	}
	for applied := e.applied + 1; applied <= e.w; applied++ {
		next := e
		next.applied = applied
		step(next, "archive node: apply through", applied)
	}
	// After the watermark was deleted, a late command of a dead archiver could publish one
	// below trimmed. The model leaves that out: reads are not promised to survive it.
	for published := max(e.published+1, e.trimmed); published <= e.w; published++ {
		next := e
		next.published = published
		step(next, "archiver: publish the watermark", published)
	}
	for trimmed := e.trimmed + 1; trimmed <= e.published; trimmed++ {
		next := e
		next.trimmed = trimmed
		step(next, "archiver: XTRIM through", trimmed)
	}
	if e.published > 0 && !e.lost {
		next := e
		next.published, next.lost = 0, true
		step(next, "another program: DEL the watermark")
	}
}

// proof is logreader.Proof in record numbers.
type proof struct {
	published, watermark uint8
	asked                bool
}

func (p proof) real() logreader.Proof {
	return logreader.Proof{Published: ids[p.published], Watermark: ids[p.watermark], Asked: p.asked}
}

func (p proof) bound() uint8 {
	bound, _ := p.real().Bound()
	return number(bound)
}

// run is the records first..last, in either direction. first is 0 if the run is empty.
type run struct{ first, last uint8 }

func (r run) String() string {
	switch {
	case r.first == 0:
		return "nothing"
	case r.first == r.last:
		return fmt.Sprint(r.first)
	}
	return fmt.Sprintf("%d to %d", r.first, r.last)
}

func (r run) len() int {
	switch {
	case r.first == 0:
		return 0
	case r.first > r.last:
		return int(r.first-r.last) + 1
	}
	return int(r.last-r.first) + 1
}
