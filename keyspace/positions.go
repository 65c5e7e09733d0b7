package keyspace

import "strings"

// positionsSuffix is the end of the name of a positions stream. It has a space, so no name that
// passes [StreamName.Check] ends with it.
const positionsSuffix = " (positions)"

// Positions returns the name of the stream whose newest record has the positions of the groups of s.
// That stream exists in the archive only, and its name does not pass [StreamName.Check]. Backups and
// copies carry it, and listings hide it.
func (s StreamName) Positions() StreamName { return s + positionsSuffix }

// IsPositions reports whether s is a result of [StreamName.Positions].
func (s StreamName) IsPositions() bool { return strings.HasSuffix(string(s), positionsSuffix) }

// CheckInArchive is [StreamName.Check] for an archive, which also stores positions streams.
func (s StreamName) CheckInArchive() error {
	return StreamName(strings.TrimSuffix(string(s), positionsSuffix)).Check()
}
