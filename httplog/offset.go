package httplog

import (
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/evtlog/evtlog/evtid"
)

// firstOffset is the offset of an empty stream: the lowest id that can be written.
const firstOffset = "EVT00000000000"

// position is where a read begins: after an id, or at the end of the log.
type position struct {
	after evtid.ID
	end   bool
}

// parseOffset reads an offset as a client sends it: "-1" or nothing for the beginning,
// "now" for the end, or an id.
func parseOffset(s string) (position, error) {
	switch s {
	case "", "-1", firstOffset:
		return position{}, nil
	case "now":
		return position{end: true}, nil
	}
	id, err := evtid.Parse(s)
	if err != nil {
		return position{}, badRequest("offset %q: %w; use -1, now, or a Stream-Next-Offset of this stream", s, err)
	}
	return position{after: id}, nil
}

func formatOffset(id evtid.ID) string {
	if id.IsZero() {
		return firstOffset
	}
	return id.String()
}

const cursorInterval = 20 * time.Second

var cursorEpoch = time.Date(2024, time.October, 9, 0, 0, 0, 0, time.UTC)

// nextCursor returns the number of the current interval, and always a higher one than
// the client sent: a cache between the two then does not repeat an old reply forever.
func nextCursor(now time.Time, sent string) string {
	current := int64(now.Sub(cursorEpoch) / cursorInterval)
	if n, err := strconv.ParseInt(sent, 10, 64); err == nil && n >= current && n < 1<<53 {
		current = n + 1 + rand.Int64N(180)
	}
	return strconv.FormatInt(current, 10)
}
