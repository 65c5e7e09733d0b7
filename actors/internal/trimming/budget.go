package trimming

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// smallChunkBytes replaces chunkBytes while the budget has no room to fill ahead of the groups.
const smallChunkBytes = 64 << 10

// Budget limits the memory of all catch-up streams together. archiver.MemoryBudget documents its methods.
type Budget interface {
	ReserveFill(bytes int, needed bool) bool
	ReleaseFill(reserved, written int)
	IsConsuming(ctx context.Context, stream evtlog.StreamName, group string) (bool, error)
}

// reserve returns the size of a group's next chunk, or 0 if the group has to wait. While memory is short,
// only a consumer that has read its whole catch-up stream gets more records.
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

// release ends a reservation, under which records were added to a catch-up stream.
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
