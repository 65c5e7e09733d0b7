package evtid

import (
	"fmt"
	"math"
	"time"
)

// Before returns the largest id before the millisecond that t falls in: the exclusive
// lower bound of a window that includes t. It is the zero ID up to the beginning of 2024,
// and [Max] after 2093. An instant before 1970 is [ErrBeforeUnixEpoch].
func Before(t time.Time) (ID, error) {
	ms, err := unixMillis(t)
	if err != nil || ms == 0 {
		return ID{}, err
	}
	return AtOrBelow(ms-1, maxTail), nil
}

// Through returns the largest id of the millisecond that t falls in, or else before it: the
// inclusive upper bound of a window that includes t. Errors are those of [Before].
func Through(t time.Time) (ID, error) {
	ms, err := unixMillis(t)
	return AtOrBelow(ms, maxTail), err
}

// AtOrBelow returns the largest id at or below the position "<millis>-<tail>" of a stream,
// which may lie outside the range that ids can have.
func AtOrBelow(millis, tail uint64) ID {
	switch {
	case millis < uint64(EpochMillis):
		return ID{}
	case millis > uint64(MaxMillis):
		return Max
	}
	return fromPayload((millis-uint64(EpochMillis))<<tailBits | min(tail, maxTail))
}

// unixMillis rounds toward minus infinity.
func unixMillis(t time.Time) (uint64, error) {
	switch {
	case t.Unix() < 0:
		return 0, fmt.Errorf("evtid: %w: %s has no position in a stream; use an instant from 1970 on", ErrBeforeUnixEpoch, t.Format(time.RFC3339Nano))
	case t.Unix() >= math.MaxInt64/1000:
		return math.MaxInt64, nil // UnixMilli does not reach that far
	}
	return uint64(t.UnixMilli()), nil
}
