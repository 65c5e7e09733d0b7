package feed

import (
	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// The members that tie an announcement to a record of a stream.
const (
	// IDName is the member with the record's own id.
	IDName = "evt"
	// PrevName is the member with the id of the record before it.
	PrevName = "prev"
)

// Announcement is one decoded payload.
type Announcement struct {
	// Event is the name of the event.
	Event string
	// Job is the branded id of the job or other object that the event is about.
	Job string
	// ID is the record that was appended together with the announcement, zero if no
	// record was.
	ID evtid.ID
	// Prev is the record before ID in the stream. If the last record that a subscriber
	// has seen is older than Prev, it has missed records, and reads them from the
	// stream. If Prev is zero and ID is not, ID is the first record, or another program
	// left Prev out. Then a subscriber that has seen a record reads the stream too.
	Prev evtid.ID
	// Extra are the other members in their order, duplicates included.
	Extra []evtlog.Field
}

// AppendTo appends the payload to dst. It allocates only when dst has no room.
//
// The payload is valid JSON whatever the inputs hold. '"' and '\' are escaped,
// control characters are escaped, and each byte that is not UTF-8 becomes
// U+FFFD; this holds for the names of extras as well as for values. Everything
// else, '/', HTML and letters of any script, is written as it is. Extras may
// repeat a name, "event" and "job" included: all are written, and readers that
// take the first member of a name see the announcement's own.
//
// The members evt and prev come right after job, and both are written whenever
// there is an ID, so that an extra of the same name cannot pass for them. The job is not
// checked here; keyspace.JobKey is the gate in front of it.
func (a Announcement) AppendTo(dst []byte) []byte {
	dst = append(dst, `{"event":"`...)
	dst = appendEscaped(dst, a.Event)
	dst = append(dst, `","job":"`...)
	dst = appendEscaped(dst, a.Job)
	if !a.ID.IsZero() {
		dst = append(dst, `","`+IDName+`":"`...)
		dst = a.ID.AppendTo(dst)
		dst = append(dst, `","`+PrevName+`":"`...)
		dst = a.Prev.AppendTo(dst)
	}
	for _, f := range a.Extra {
		dst = append(dst, `","`...)
		dst = appendEscaped(dst, f.Name)
		dst = append(dst, `":"`...)
		dst = appendEscaped(dst, f.Value)
	}
	return append(dst, '"', '}')
}
