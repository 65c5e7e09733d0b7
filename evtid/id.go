package evtid

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"
)

// These constants define the layout of an ID, and are part of the wire format.
const (
	// EpochMillis is the earliest timestamp of an ID, 2024-01-01T00:00:00Z, in Unix milliseconds.
	EpochMillis int64 = 1704067200000
	// MaxSnowflake is the largest numeric value of an ID, 2^63-1.
	MaxSnowflake uint64 = 1<<63 - 1
	// MaxNode is the largest node number. The node number identifies the writer that generated an
	// ID.
	MaxNode = 1<<nodeBits - 1
	// MaxSeq is the largest sequence number. A writer can generate MaxSeq+1 IDs with the same
	// timestamp.
	MaxSeq = 1<<seqBits - 1
	// maxTail is the largest tail. The tail is the part of a Redis entry ID after the dash, which
	// contains the node and sequence numbers.
	maxTail = 1<<tailBits - 1
	// MaxMillis is the latest timestamp of an ID, in Unix milliseconds. It falls in the year 2093.
	MaxMillis = EpochMillis + maxMS

	// Brand is the prefix of a record ID's string form.
	Brand = "EVT"
	// Len is the length in bytes of the string form of every non-zero ID.
	Len = 14

	nodeBits = 10
	seqBits  = 12
	tailBits = nodeBits + seqBits
	brandLen = 3
	maxMS    = 1<<41 - 1
)

// ID identifies a record within a stream. IDs are small values that can be compared with == and
// used as map keys.
//
// The zero ID means "no record", and sorts before every other ID. It is distinct from
// EVT00000000000, the smallest valid ID.
type ID struct {
	// n is the numeric value plus one, which reserves the zero value for "no record".
	n uint64
}

// fromPayload returns the ID with the numeric value v, which must not exceed MaxSnowflake.
func fromPayload(v uint64) ID { return ID{v + 1} }

// pack assembles an ID from parts that must be in range. ms is relative to EpochMillis.
func pack(ms, node, seq uint64) ID { return fromPayload(ms<<tailBits | node<<seqBits | seq) }

// Max is the largest possible ID, EVTAzL8n0Y58m7.
var Max = ID{MaxSnowflake + 1}

// FromSnowflake returns the ID with the numeric value v. It is the inverse of [ID.Snowflake], and
// returns [ErrOverflow] if v exceeds [MaxSnowflake].
func FromSnowflake(v uint64) (ID, error) {
	if v > MaxSnowflake {
		return ID{}, &ParseError{Input: strconv.FormatUint(v, 10), Reason: "the value exceeds 2^63-1", Err: ErrOverflow}
	}
	return fromPayload(v), nil
}

// Make returns the ID with the given timestamp, node number and sequence number. It returns
// [ErrOverflow] unless unixMilli is in EpochMillis..MaxMillis, node is in 0..MaxNode and seq is in
// 0..MaxSeq, all inclusive.
func Make(unixMilli int64, node, seq int) (ID, error) {
	validTime := EpochMillis <= unixMilli && unixMilli <= MaxMillis
	validNode := 0 <= node && node <= MaxNode
	validSeq := 0 <= seq && seq <= MaxSeq
	if !validTime || !validNode || !validSeq {
		in := strconv.FormatInt(unixMilli, 10) + "/" + strconv.Itoa(node) + "/" + strconv.Itoa(seq)
		return ID{}, &ParseError{Input: in, Reason: "the timestamp, node or sequence number does not fit in an ID", Err: ErrOverflow}
	}
	return pack(uint64(unixMilli-EpochMillis), uint64(node), uint64(seq)), nil
}

// IsZero reports whether id is the zero ID, which means "no record".
func (id ID) IsZero() bool { return id.n == 0 }

// Compare returns -1 if id sorts before other, 0 if they are equal, and +1 otherwise. The zero ID
// sorts first.
func (id ID) Compare(other ID) int { return cmp.Compare(id.n, other.n) }

// Less reports whether id sorts before other.
func (id ID) Less(other ID) bool { return id.n < other.n }

// Later returns the greater of two IDs.
func Later(a, b ID) ID { return ID{max(a.n, b.n)} }

// Earlier returns the smaller of two IDs. The zero ID is smaller than all others.
func Earlier(a, b ID) ID { return ID{min(a.n, b.n)} }

// Next returns the smallest possible ID that is greater than id, whether or not a record has that
// ID. If id is [Max], Next returns Max.
func (id ID) Next() ID { return ID{min(id.n+1, Max.n)} }

// Prev returns the largest possible ID that is less than id, or the zero ID if there is none. Use
// Prev to convert an inclusive lower bound to the exclusive bound that reads expect.
func (id ID) Prev() ID { return ID{max(id.n, 1) - 1} }

// Snowflake returns the ID's 63-bit numeric value. It returns 0 for both the zero ID and the
// smallest valid ID.
func (id ID) Snowflake() uint64 { return max(id.n, 1) - 1 }

// UnixMilli returns the ID's timestamp in Unix milliseconds. For the zero ID, it returns
// [EpochMillis].
func (id ID) UnixMilli() int64 { return int64(id.Snowflake()>>tailBits) + EpochMillis }

// Time returns the ID's timestamp in UTC, with millisecond precision. For the zero ID, it returns
// the start of 2024.
func (id ID) Time() time.Time { return time.UnixMilli(id.UnixMilli()).UTC() }

// Node returns the number of the writer that generated the ID, from 0 to [MaxNode].
func (id ID) Node() int { return int(id.Snowflake() >> seqBits & MaxNode) }

// Seq returns the sequence number, from 0 to [MaxSeq], which distinguishes a writer's IDs within
// one millisecond.
func (id ID) Seq() int { return int(id.Snowflake() & MaxSeq) }

// Before returns the largest ID whose timestamp is earlier than the millisecond that contains t.
// Use it as the exclusive lower bound of a range that starts at t.
//
// The result is the zero ID if no ID is that early, and [Max] if t is later than [MaxMillis].
// Before returns [ErrBeforeUnixEpoch] for a time before 1970.
func Before(t time.Time) (ID, error) {
	ms, err := unixMillis(t)
	if err != nil {
		return ID{}, err
	}
	if ms == 0 {
		return ID{}, nil
	}
	return AtOrBelow(ms-1, maxTail), nil
}

// Through returns the largest ID whose timestamp is not later than t, or the zero ID if t is before
// 2024. Use it as the inclusive upper bound of a range that ends at t. Through returns
// [ErrBeforeUnixEpoch] for a time before 1970.
func Through(t time.Time) (ID, error) {
	ms, err := unixMillis(t)
	return AtOrBelow(ms, maxTail), err
}

// AtOrBelow returns the largest ID that does not exceed the Redis entry ID "<millis>-<tail>", or
// the zero ID if there is none. Unlike [ParseEntry], it accepts entry IDs that an ID cannot
// represent exactly.
func AtOrBelow(millis, tail uint64) ID {
	switch {
	case millis < uint64(EpochMillis):
		return ID{}
	case millis > uint64(MaxMillis):
		return Max
	}
	return fromPayload((millis-uint64(EpochMillis))<<tailBits | min(tail, maxTail))
}

// unixMillis returns t in Unix milliseconds, rounded down.
func unixMillis(t time.Time) (uint64, error) {
	switch {
	case t.Unix() < 0:
		return 0, fmt.Errorf("%w: %s cannot be a position in a stream", ErrBeforeUnixEpoch, t.Format(time.RFC3339Nano))
	case t.Unix() >= math.MaxInt64/1000:
		return math.MaxInt64, nil // UnixMilli would overflow
	}
	return uint64(t.UnixMilli()), nil
}

// These errors are returned wrapped, so test for them with [errors.Is].
var (
	// ErrMalformed is returned when the input does not have the length or the characters of an ID.
	ErrMalformed = errors.New("malformed ID")
	// ErrOverflow is returned when a number or a timestamp is outside the range that an ID can
	// represent.
	ErrOverflow = errors.New("ID out of range")
	// ErrWrongKind is returned when an ID is well formed, but has a prefix other than "EVT".
	ErrWrongKind = errors.New("wrong kind of ID")
	// ErrBeforeUnixEpoch is returned when a time is before 1970, which a Redis entry ID cannot
	// express.
	ErrBeforeUnixEpoch = errors.New("time is before 1970")
)

// ParseError is returned when text or numbers cannot be converted to an ID.
type ParseError struct {
	// Input is the rejected text.
	Input string
	// Reason describes why the input is invalid.
	Reason string
	// Err is [ErrMalformed], [ErrOverflow] or [ErrWrongKind].
	Err error
}

// Error implements error.
func (e *ParseError) Error() string {
	return fmt.Sprintf("%s %s: %s", e.Err, quote(e.Input), e.Reason)
}

// quote quotes s for an error message, and truncates long input.
func quote(s string) string {
	const maxLen = 64
	if len(s) <= maxLen {
		return strconv.Quote(s)
	}
	return fmt.Sprintf("%q… (%d bytes)", s[:maxLen], len(s))
}

// Unwrap returns e.Err.
func (e *ParseError) Unwrap() error { return e.Err }

// NodeError is returned by [Minter.Mint] when the node number is negative or greater than
// [MaxNode].
type NodeError struct{ Node int }

// Error implements error.
func (e *NodeError) Error() string {
	return fmt.Sprintf("invalid node number %d: must be between 0 and %d", e.Node, MaxNode)
}
