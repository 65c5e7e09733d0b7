package redislog

import (
	"strconv"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// goneBody is the id field of an entry of a late stream whose body was gone before it was
// moved there, or is too large for a script. The scripts know it, too.
const goneBody = "gone"

// Entry is one entry of a stream as a group reads it.
type Entry struct {
	evtlog.Record
	// Raw is the entry id if that is no EVT id: another program added the entry. Then
	// Record.ID is zero. Otherwise Raw is "".
	Raw string
	// Missing is true when the entry is pending but its body has left the
	// stream: it was trimmed. The archive may have it.
	Missing bool
	// Stored is the value of a leading id field that disagrees with the
	// position, else "". The field is then also kept in Fields.
	Stored string
}

// letterPrefix escapes the reserved name id in a dead letter. It also escapes the names that it
// produces, so that a record's own dead_id is not taken for an id.
const letterPrefix = "dead_"

// NameInLetter returns the name that a field of a record has in its dead letter.
func NameInLetter(name string) string {
	if isPrefixedID(name) {
		return letterPrefix + name
	}
	return name
}

// NameInRecord is the inverse of [NameInLetter].
func NameInRecord(name string) string {
	if isPrefixedID(name) {
		return strings.TrimPrefix(name, letterPrefix)
	}
	return name
}

// isPrefixedID reports whether name is id, dead_id, dead_dead_id and so on.
func isPrefixedID(name string) bool {
	for strings.HasPrefix(name, letterPrefix) {
		name = name[len(letterPrefix):]
	}
	return name == evtlog.IDField
}

// floorPosition returns the largest EVT id at or below an entry id, the zero ID
// when that lies before the first one. Redis' short forms ("5", "0") are taken.
func floorPosition(entry string) (evtid.ID, error) {
	ms, tail, ok := cutPosition(entry)
	if !ok {
		return evtid.ID{}, protocolError("an entry's id is not one")
	}
	return evtid.AtOrBelow(ms, tail), nil
}

// LessEntry compares two entry ids as the server writes them. "" is below all.
func LessEntry(a, b string) bool {
	aMillis, aSeq, _ := cutPosition(a)
	bMillis, bSeq, ok := cutPosition(b)
	return ok && (a == "" || aMillis < bMillis || aMillis == bMillis && aSeq < bSeq)
}

// cutPosition splits "<ms>-<seq>" or "<ms>".
func cutPosition(entry string) (ms, seq uint64, ok bool) {
	first, second, paired := strings.Cut(entry, "-")
	ms, err := strconv.ParseUint(first, 10, 64)
	if err != nil || !paired {
		return ms, 0, err == nil
	}
	seq, err = strconv.ParseUint(second, 10, 64)
	return ms, seq, err == nil
}
