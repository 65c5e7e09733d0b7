package lossdetector

import (
	"slices"

	"github.com/evtlog/evtlog/evtid"
)

// idRange contains the IDs with after < id <= to.
type idRange struct{ after, to evtid.ID }

func (g idRange) contains(id evtid.ID) bool { return g.after.Less(id) && !g.to.Less(id) }

// neighbourhood describes the surviving records around some possibly lost records, including the
// nearest survivor on each side.
type neighbourhood struct {
	// ids lists the records that were found in Redis or the archive, in ascending order.
	ids []evtid.ID
	// A missing record at or below removedThrough does not count as lost. With an archive, this is
	// the newest ID that the archive has dropped. Without an archive, it is the newest ID that
	// evtlog may have trimmed.
	removedThrough evtid.ID
	// watermark is the ID of the newest archived record, or zero if this process has no archive.
	watermark evtid.ID
}

// gapAround returns the range of lost IDs that contains id. lost is false if the record still
// exists or was removed on purpose. The range extends to the nearest surviving records, or to
// newest if no later record survives. It excludes the ranges in reported, none of which may contain
// id.
func (n neighbourhood) gapAround(id, newest evtid.ID, reported []idRange) (g idRange, lost bool) {
	i, exists := slices.BinarySearchFunc(n.ids, id, evtid.ID.Compare)
	if exists || !n.removedThrough.Less(id) {
		return idRange{}, false
	}
	g = idRange{after: n.removedThrough, to: newest}
	if i > 0 {
		g.after = evtid.Later(g.after, n.ids[i-1])
	}
	if i < len(n.ids) {
		g.to = n.ids[i].Prev()
	}
	for _, f := range reported {
		if f.to.Less(id) {
			g.after = evtid.Later(g.after, f.to)
		} else {
			g.to = evtid.Earlier(g.to, f.after)
		}
	}
	return g, true
}

// wasTrimmed reports whether a trim by evtlog explains why a record is missing from Redis. trimmed
// is the newest ID that may have been trimmed, and rolledBack is the watermark at the time when
// Redis last lost archived records.
func wasTrimmed(id, trimmed, rolledBack evtid.ID) bool {
	return !trimmed.Less(id) && rolledBack.Less(id)
}

// counterWasReset reports whether the stream's entries-added counter, which went from before to
// now, has grown by less than the number of known records in the range meanwhile. If so, the stream
// was deleted or rolled back.
func counterWasReset(before, now int64, meanwhile idRange, known []evtid.ID) bool {
	for _, id := range known {
		if now > 0 && meanwhile.contains(id) {
			before++
		}
	}
	return now < before
}
