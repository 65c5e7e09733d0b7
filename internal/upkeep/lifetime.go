package upkeep

import (
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
)

// Lifetime has the settings that decide how long a stream has a record.
type Lifetime struct {
	Stream    evtlog.StreamName
	Retention evtlog.Keep
	Expire    time.Duration
	Archived  bool
}

// CheckDelay returns a [*evtlog.ConfigError] if the stream may remove a record before it is due.
func (l Lifetime) CheckDelay(delay time.Duration) error {
	var reason, hint string
	switch keep := l.Retention; {
	case delay <= 0:
		return nil
	case l.Expire > 0 && l.Expire <= delay:
		reason = fmt.Sprintf("the records of %s expire after %s, before they are handled", l.Stream, l.Expire)
		hint = "raise Expire well above the delay"
	case l.Archived:
		return nil
	case keep.For > 0 && keep.For <= delay:
		reason = fmt.Sprintf("%s has no archive, and its records are trimmed after %s, before they are handled", l.Stream, keep.For)
		hint = "give it an archive, or raise its retention well above the delay"
	case keep.Last > 0:
		reason = fmt.Sprintf("%s has no archive and keeps %d records, so a burst would trim records that wait", l.Stream, keep.Last)
		hint = "give it an archive, or a retention by age well above the delay"
	default:
		return nil
	}
	return &evtlog.ConfigError{Field: "Delay", Value: delay.String(), Reason: reason, Hint: hint}
}
