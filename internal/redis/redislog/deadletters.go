package redislog

import (
	"strconv"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
)

// A dead letter consists of the failed record's fields, followed by the fields below. If a consumer
// crashes after writing a dead letter but before acknowledging the record, a second dead letter
// with the same FieldGroup and FieldOrigin can appear.
const (
	// FieldReason is the reason why the record was dead-lettered, as text.
	FieldReason = "dead_reason"
	// FieldAttempts is the number of times that the record was delivered to the group.
	FieldAttempts = "dead_attempts"
	// FieldGroup is the group that dead-lettered it.
	FieldGroup = "dead_group"
	// FieldOrigin is the ID of the record in the original stream.
	FieldOrigin = "dead_origin"
	// FieldFirst is the time of the first failure that the last consumer observed, and FieldLast is
	// the time when the dead letter was written. Both are in RFC 3339 format and UTC.
	FieldFirst = "dead_first"
	FieldLast  = "dead_last"
	// FieldTruncated is "true" if the record's own fields were omitted, because
	// with them the dead letter would have too many bytes or fields.
	FieldTruncated = "dead_truncated"
)

// MaxReason is the longest reason or error text that is stored, in bytes.
const MaxReason = 1024

// DeadLetter describes a record that is dead-lettered.
type DeadLetter struct {
	Record evtlog.Record
	// Group failed to handle the record in Attempts deliveries, and Reason is the last error.
	Group    string
	Reason   string
	Attempts int
	// First and Last are the values of FieldFirst and FieldLast. A zero First means Last.
	First, Last time.Time
}

// Fields returns the fields to append to the dead-letter stream. If they would exceed the size
// limit, the record's fields are omitted except for its key, and FieldTruncated is set.
func (l DeadLetter) Fields() []evtlog.Field {
	fields := l.compose(false)
	if evtlog.CheckSize(fields) != nil {
		return l.compose(true)
	}
	return fields
}

func (l DeadLetter) compose(truncated bool) []evtlog.Field {
	fields := make([]evtlog.Field, 0, len(l.Record.Fields)+7)
	if !truncated {
		for _, f := range l.Record.Fields {
			fields = append(fields, evtlog.F(NameInDeadLetter(f.Name), f.Value))
		}
	} else if key := l.Record.Key(); key != "" {
		fields = append(fields, evtlog.F(evtlog.KeyField, key)) // so that an erasure finds the letter
	}
	first := l.First
	if first.IsZero() {
		first = l.Last
	}
	fields = append(fields,
		evtlog.F(FieldReason, l.Reason[:min(len(l.Reason), MaxReason)]),
		evtlog.F(FieldAttempts, strconv.Itoa(l.Attempts)),
		evtlog.F(FieldGroup, l.Group),
		evtlog.F(FieldOrigin, l.Record.ID.String()),
		evtlog.F(FieldFirst, first.UTC().Format(time.RFC3339Nano)),
		evtlog.F(FieldLast, l.Last.UTC().Format(time.RFC3339Nano)))
	if truncated {
		fields = append(fields, evtlog.F(FieldTruncated, "true"))
	}
	return fields
}

// escapePrefix is prepended to a field named "id", which is reserved. It is also prepended to
// "dead_id", "dead_dead_id" and so on, so that the escaping is reversible.
const escapePrefix = "dead_"

// NameInDeadLetter returns the name that a field of a record has in its dead letter.
func NameInDeadLetter(name string) string {
	if isPrefixedID(name) {
		return escapePrefix + name
	}
	return name
}

// NameInRecord is the inverse of [NameInDeadLetter].
func NameInRecord(name string) string {
	if isPrefixedID(name) {
		return strings.TrimPrefix(name, escapePrefix)
	}
	return name
}

// isPrefixedID reports whether name is "id", "dead_id", "dead_dead_id" and so on.
func isPrefixedID(name string) bool {
	for strings.HasPrefix(name, escapePrefix) {
		name = name[len(escapePrefix):]
	}
	return name == evtlog.IDField
}
