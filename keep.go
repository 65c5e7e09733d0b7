package evtlog

import (
	"fmt"
	"time"
)

// Keep is the retention policy of a stream: which records stay live in Redis. Older
// ones may be trimmed; with an archive they are archived first. Make one with [KeepLast],
// [KeepFor] or [KeepSince]. The zero Keep keeps everything.
type Keep struct {
	// Last keeps the newest so many records.
	Last int64
	// For keeps the records minted in the last so long, by the clock of Redis, which ids
	// follow too. If that clock jumps ahead, the jump is ignored for ten seconds.
	For time.Duration
	// Since keeps the records minted in the millisecond of this instant or later.
	Since time.Time
	// Exact trims to the record. The default, approximate, lets Redis remove
	// whole internal nodes only, which is cheaper and leaves up to one node
	// (about 100 records) more than asked. Trims behind an archive are always
	// exact.
	Exact bool
}

// KeepLast keeps the newest n records.
func KeepLast(n int64) Keep { return Keep{Last: n} }

// KeepFor keeps the records minted in the last d.
func KeepFor(d time.Duration) Keep { return Keep{For: d} }

// KeepSince keeps the records minted at t or later.
func KeepSince(t time.Time) Keep { return Keep{Since: t} }

// All reports whether nothing is ever to be trimmed.
func (k Keep) All() bool { return k.Last == 0 && k.For == 0 && k.Since.IsZero() }

// Check reports whether the policy can be applied: at most one of Last, For and
// Since, none negative, and Since not before 1970, where no record has a
// position. The error is a [*ConfigError].
func (k Keep) Check() error {
	reject := func(field string, value any, reason string) error {
		return &ConfigError{Field: field, Value: fmt.Sprint(value), Reason: reason}
	}
	since := k.Since.Format(time.RFC3339)
	switch {
	case k.Last < 0:
		return reject("Last", k.Last, "give the number of records to keep, or 0 to keep all")
	case k.For < 0:
		return reject("For", k.For, "give a positive duration, or 0 to keep all")
	case k.For != 0 && k.Last != 0:
		return reject("For", k.For, "Last is set too; give one of them")
	case k.Since.IsZero():
		return nil
	case k.Since.Unix() < 0:
		return reject("Since", since, "give an instant from 1970 on")
	case k.Last != 0 || k.For != 0:
		return reject("Since", since, "Last or For is set too; give one of them")
	}
	return nil
}
