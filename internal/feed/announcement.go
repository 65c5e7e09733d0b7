package feed

import "github.com/evtlog/evtlog"

// The members that tie an announcement to a record of a stream.
const (
	// IDName is the member with the record's own id.
	IDName = "evt"
	// PrevName is the member with the id of the record before it.
	PrevName = "prev"
)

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
func AppendTo(dst []byte, a evtlog.Announcement) []byte {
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
