package memredis

import (
	"math"
	"strconv"
	"strings"
)

const errInvalidID errorReply = "ERR Invalid stream ID specified as stream command argument"

// entryID is the ID of a stream entry.
type entryID struct{ ms, seq uint64 }

var maxID = entryID{math.MaxUint64, math.MaxUint64}

func (id entryID) less(other entryID) bool {
	return id.ms < other.ms || id.ms == other.ms && id.seq < other.seq
}

// String implements fmt.Stringer.
func (id entryID) String() string {
	text := strconv.AppendUint(make([]byte, 0, 41), id.ms, 10)
	return string(strconv.AppendUint(append(text, '-'), id.seq, 10))
}

// next returns the ID after id, which must not be maxID.
func (id entryID) next() entryID {
	if id.seq == math.MaxUint64 {
		return entryID{id.ms + 1, 0}
	}
	return entryID{id.ms, id.seq + 1}
}

// previous returns the ID before id, which must not be zero.
func (id entryID) previous() entryID {
	if id.seq == 0 {
		return entryID{id.ms - 1, math.MaxUint64}
	}
	return entryID{id.ms, id.seq - 1}
}

// parseID parses "ms-seq", or "ms" with the given sequence number.
func parseID(text string, missingSeq uint64) (id entryID, ok bool) {
	msText, seqText, hasSeq := strings.Cut(text, "-")
	ms, err := strconv.ParseUint(msText, 10, 64)
	if err != nil {
		return entryID{}, false
	}
	if !hasSeq {
		return entryID{ms, missingSeq}, true
	}
	seq, err := strconv.ParseUint(seqText, 10, 64)
	return entryID{ms, seq}, err == nil
}

func (a *arguments) parseID(text string, missingSeq uint64) entryID {
	id, ok := parseID(text, missingSeq)
	if !ok {
		a.fail(errInvalidID)
	}
	return id
}

func (a *arguments) id() entryID { return a.parseID(a.word(), 0) }

// ids reads ids up to the end, or up to one of the options.
func (a *arguments) ids(options ...string) []entryID {
	ids := []entryID{a.id()}
	for a.more() && !a.nextIs(options...) {
		ids = append(ids, a.id())
	}
	return ids
}

// bound reads one end of a range: -, +, an ID, or ( and an ID.
func (a *arguments) bound(missingSeq uint64) (id entryID, exclusive bool) {
	word := a.word()
	switch word {
	case "-":
		return entryID{}, false
	case "+":
		return maxID, false
	}
	word, exclusive = strings.CutPrefix(word, "(")
	return a.parseID(word, missingSeq), exclusive
}

// low reads the lower end of a range, and returns the first ID in the range.
func (a *arguments) low() entryID {
	id, exclusive := a.bound(0)
	if !exclusive {
		return id
	}
	if id == maxID {
		a.fail(errorReply("ERR invalid start ID for the interval"))
	}
	return id.next()
}

// high reads the upper end of a range, and returns the last ID in the range.
func (a *arguments) high() entryID {
	id, exclusive := a.bound(math.MaxUint64)
	if !exclusive {
		return id
	}
	if id == (entryID{}) {
		a.fail(errorReply("ERR invalid end ID for the interval"))
	}
	return id.previous()
}
