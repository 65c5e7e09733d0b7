package deadlines

import (
	"strconv"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
)

const (
	// VersionField contains the [Config.Version] of the code that wrote a record or a checkpoint.
	VersionField = "version"

	fieldName = "deadline"
	// MaxFieldBytes is an upper bound for the size of a mark's field: its name, an int64, a space and an ID.
	MaxFieldBytes = len(fieldName) + 19 + 1 + 14
)

// Mark records a change of a key's deadline. An entity adds the mark to the last record of the
// append that causes the change.
type Mark struct {
	// At is the new deadline as returned by [Millis]. Zero clears the deadline.
	At int64
	// Replaces is the ID of the key's previous record with a mark, or zero.
	Replaces evtlog.ID
}

// Millis converts a deadline to Unix milliseconds. It rounds up, so that no deadline fires early,
// and returns 0 only for the zero time.
func Millis(deadline time.Time) int64 {
	if deadline.IsZero() {
		return 0
	}
	return max(deadline.Add(time.Millisecond-1).UnixMilli(), 1)
}

// IsEarlier compares two results of [Millis], in which zero means never.
func IsEarlier(at, other int64) bool { return at != 0 && (other == 0 || at < other) }

// Field encodes the mark as a record field.
func (m Mark) Field() evtlog.Field {
	value := strconv.FormatInt(m.At, 10)
	if !m.Replaces.IsZero() {
		value += " " + m.Replaces.String()
	}
	return evtlog.F(fieldName, value)
}

// MarkOf returns the mark of a record, if it has a valid one. In a record that no entity wrote, a
// field with the same name belongs to the application and is ignored.
func MarkOf(r evtlog.Record) (m Mark, ok bool) {
	value, found := r.Get(fieldName)
	if !found || !writtenByEntity(r) {
		return Mark{}, false
	}
	millis, previous, hasPrevious := strings.Cut(value, " ")
	at, err := strconv.ParseUint(millis, 10, 63)
	if err != nil {
		return Mark{}, false
	}
	if !hasPrevious {
		return Mark{At: int64(at)}, true
	}
	replaces, err := evtid.Parse(previous)
	if err != nil {
		return Mark{}, false
	}
	return Mark{At: int64(at), Replaces: replaces}, true
}

func writtenBy(r evtlog.Record, version string) bool {
	writer, _ := r.Get(VersionField)
	return writer == version && writtenByEntity(r)
}

func writtenByEntity(r evtlog.Record) bool {
	_, numbered := r.Get(entitylog.SeqField)
	return numbered
}
