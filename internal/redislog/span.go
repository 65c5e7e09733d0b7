package redislog

import "github.com/evtlog/evtlog/evtid"

// Span selects After < id <= To.
type Span struct{ After, To evtid.ID }

// Empty reports whether no id lies in the span.
func (r Span) Empty() bool { return !r.After.Less(r.To) }
