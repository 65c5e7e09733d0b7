package trimming

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// smallChunkBytes replaces chunkBytes while the budget has no room for prefetching.
const smallChunkBytes = 64 << 10

// Budget limits the memory of all catch-up streams together.
type Budget interface {
	// ReserveFill reserves bytes for a lagging group's catch-up stream without waiting, and reports
	// whether it succeeded. needed means that a consumer cannot continue without the records.
	ReserveFill(bytes int, needed bool) bool
	// ReleaseFill ends a reservation. written is the number of bytes that were actually added to
	// Redis.
	ReleaseFill(reserved, written int)
	// IsConsuming reports whether a group has a running consumer and is not paused.
	IsConsuming(ctx context.Context, stream evtlog.StreamName, group string) (bool, error)
}

// reserve reserves memory for the next chunk of a group's catch-up stream, and returns the chunk's
// size, or 0 if the group must wait. While memory is short, a group receives more records only if
// it is being consumed and has read its whole catch-up stream.
func (f *Filler) reserve(ctx context.Context, g redislog.LaggingGroup) (bytes int, err error) {
	if f.Budget == nil {
		return chunkBytes, nil
	}
	reserved := f.Budget.ReserveFill(chunkBytes, false)
	if reserved {
		return chunkBytes, nil
	}
	if g.Read.Less(g.Filled) {
		return 0, nil
	}
	consuming, err := f.Budget.IsConsuming(ctx, f.Stream, g.Group)
	if err != nil {
		return 0, err
	}
	if !consuming {
		return 0, nil
	}
	reserved = f.Budget.ReserveFill(smallChunkBytes, true)
	if !reserved {
		return 0, nil
	}
	return smallChunkBytes, nil
}

// release ends a reservation, and charges the budget for the records that were actually copied.
func (f *Filler) release(reserved int, records []evtlog.Record) {
	if f.Budget == nil {
		return
	}
	written := 0
	for _, r := range records {
		written += evtlog.Size(r.Fields)
	}
	f.Budget.ReleaseFill(reserved, written)
}
