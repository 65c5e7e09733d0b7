package entity

import (
	"slices"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

const (
	// causeField names the cause in the last record of an effect.
	causeField = "cause"
	// recentCauses and scannedCauses limit the two ranges of a causeCache.
	recentCauses  = 256
	scannedCauses = 16384
)

// cause identifies one effect of a delivered record on a key.
type cause struct {
	id evtlog.ID
	// source is the record's stream, a space, and the name of the effect.
	source string
}

func newCause(d evtlog.Delivery, effect string) cause {
	return cause{id: d.ID, source: string(d.Stream) + " " + effect}
}

func (c cause) field() evtlog.Field { return evtlog.F(causeField, c.id.String()+" "+c.source) }

// causeOf returns the cause of a record, if it has one. In a record that no entity wrote, a field
// with the same name belongs to the application and is ignored.
func causeOf(record evtlog.Record) (c cause, ok bool) {
	value, found := record.Get(causeField)
	if !found || !isNumbered(record) {
		return cause{}, false
	}
	text, source, _ := strings.Cut(value, " ")
	id, err := evtid.Parse(text)
	return cause{id: id, source: source}, err == nil
}

// causeCache holds a bounded part of the causes that a key has received from one source.
type causeCache struct {
	// Recent contains the highest IDs, which suffice to tell a new delivery from an ordinary redelivery.
	Recent idRange `json:"recent"`
	// Lead is the most milliseconds by which a cause has been newer than its effect. It is zero unless
	// the IDs of the source have run ahead, for example after a jump of the clock.
	Lead int64 `json:"lead,omitzero"`
	// scanned contains the result of the latest scan of the key's records: the causes whose IDs are near
	// the ID that was looked up. A scan is needed for an ID that is too old for Recent, typically after a
	// seek. scanned is not part of a snapshot.
	scanned idRange `json:"-"`
}

// rememberCause adds the cause of the key's last record to the caches.
func (v *version[S]) rememberCause(c cause) {
	if _, wanted := v.lookups[c]; wanted {
		v.lookups[c] = true
	}
	if v.causes == nil {
		v.causes = map[string]*causeCache{}
	}
	cache := v.causes[c.source]
	if cache == nil {
		cache = &causeCache{Recent: idRange{To: evtid.Max}}
		v.causes[strings.Clone(c.source)] = cache // a substring would keep the whole record in memory
	}
	cache.Lead = max(cache.Lead, c.id.UnixMilli()-v.last.UnixMilli())
	cache.Recent.add(c.id, evtid.Max, recentCauses)
	cache.scanned.add(c.id, c.id, scannedCauses)
}

// scanBounds limits a scan for the cause id in a key whose newest record is last. The records after
// recordsAfter contain the effects of all causes after causesAfter. The scan reaches back twice as far
// as id requires, so that lookups of ever older causes need few scans.
func (c *causeCache) scanBounds(id, last evtlog.ID) (causesAfter, recordsAfter evtlog.ID) {
	from := id.UnixMilli() - max(0, last.UnixMilli()+c.Lead-id.UnixMilli())
	causesAfter, _ = evtid.Before(time.UnixMilli(from)) // zero if that is before all IDs
	recordsAfter, _ = evtid.Before(time.UnixMilli(from - c.Lead))
	return causesAfter, recordsAfter
}

// idRange is the known part of a larger set of IDs. IDs contains, in ascending order, all members of the
// set with After < ID <= To. Nothing is known about IDs outside those bounds. The zero value covers no ID.
type idRange struct {
	After evtlog.ID   `json:"after,omitzero"`
	To    evtlog.ID   `json:"to"`
	IDs   []evtlog.ID `json:"ids"`
}

// covers reports whether the range knows if id is a member.
func (r *idRange) covers(id evtlog.ID) bool { return r.After.Less(id) && !r.To.Less(id) }

func (r *idRange) contains(id evtlog.ID) bool {
	_, found := r.search(id)
	return found
}

func (r *idRange) search(id evtlog.ID) (at int, found bool) {
	return slices.BinarySearchFunc(r.IDs, id, evtlog.ID.Compare)
}

// add inserts id if the range covers it. If the range then exceeds limit IDs, add drops the lowest or
// the highest ID, and narrows the bounds to match. focus is the ID near which lookups are expected. add
// prefers to keep the IDs just above focus, because a group delivers those next. If focus is evtid.Max,
// add keeps the highest IDs.
func (r *idRange) add(id, focus evtlog.ID, limit int) {
	if !r.covers(id) {
		return
	}
	at, found := r.search(id)
	if found {
		return
	}
	r.IDs = slices.Insert(r.IDs, at, id)
	if len(r.IDs) <= limit {
		return
	}
	if below, _ := r.search(focus); below > limit/8 {
		r.After = r.IDs[0]
		r.IDs = r.IDs[1:]
	} else {
		r.To = r.IDs[limit].Prev()
		r.IDs = r.IDs[:limit]
	}
}
