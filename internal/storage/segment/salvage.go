package segment

import (
	"errors"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Salvage returns the ranges of IDs in which a row group is damaged, and the intact records.
//
// Row groups are sorted by key, so a damaged range can extend over a whole stripe. Within such a range,
// Salvage returns only the keys that have lost nothing, as [Footer.Lost] requires.
func (f *File) Salvage() (records []evtlog.Record, damaged []archive.Span, err error) {
	intact := f.With(f.window.get)
	intact.groups = slices.Clone(f.groups)
	var broken []rowGroup
	for i, g := range f.groups {
		bytes, err := f.window.fetch(g.from, g.to)
		if err != nil {
			return nil, nil, err
		}
		if f.matchesChecksum(1+i, bytes) {
			continue
		}
		first, firstErr := parseID(g.minID)
		last, lastErr := parseID(g.maxID)
		if err := errors.Join(firstErr, lastErr); err != nil {
			return nil, nil, f.damaged(err.Error())
		}
		damaged = append(damaged, archive.Span{First: first, Last: last})
		broken = append(broken, g)
		intact.groups[i] = rowGroup{} // matches no query
	}
	records, err = intact.Read(Query{To: evtid.Max})
	gaps := tier.Union(slices.Concat(damaged, f.Lost))
	isIncomplete := func(r evtlog.Record) bool {
		if !tier.Contains(gaps, r.ID) {
			return false
		}
		q := Query{To: evtid.Max, Keys: map[string]bool{r.Key(): true}}
		return r.Key() == "" || slices.ContainsFunc(broken, func(g rowGroup) bool { return q.mayMatch(&g) })
	}
	return slices.DeleteFunc(records, isIncomplete), tier.Union(damaged), err
}
